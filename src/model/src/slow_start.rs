//! The status documents that say when an endpoint of a service with `slowStart` was added.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::SKEW_MAX;
use crate::{Name, Status, Timestamp};

/// The start of the keys, which continue with `SERVICE ADDRESS`.
const PREFIX: &str = "transient/slow-start/";

/// Returns the change that records when an endpoint was `added`, or with `None` removes the record.
pub fn change(service: &str, address: &str, added: Option<Timestamp>) -> (String, Option<Bytes>) {
    let document = added.map(|at| at.0.to_string().into());
    (format!("{PREFIX}{service} {address}"), document)
}

/// Returns the service, the address and the time of each record.
pub fn all(status: &Status) -> impl Iterator<Item = (&str, &str, Timestamp)> {
    status.under(PREFIX).filter_map(|(rest, document)| {
        let (service, address) = rest.rsplit_once(' ')?;
        Some((service, address, time(document)?))
    })
}

/// Returns the address and the time of each record of one service.
pub fn of_service(status: &Status, service: &Name) -> Vec<(String, Timestamp)> {
    let prefix = format!("{PREFIX}{service} ");
    let records = status.under(&prefix);
    records
        .filter_map(|(address, document)| Some((address.to_owned(), time(document)?)))
        .collect()
}

/// Returns the age of a record, or `None` if a wrong clock has put it into the future.
pub fn age(added: Timestamp, now: Timestamp) -> Option<Duration> {
    let age = Duration::from_millis(now.0.saturating_sub(added.0));
    (added <= now.plus_millis(SKEW_MAX)).then_some(age)
}

fn time(document: &[u8]) -> Option<Timestamp> {
    str::from_utf8(document).ok()?.parse().ok().map(Timestamp)
}
