//! The totals of quotas, and the log entries that change them.
//!
//! ```text
//! request -> table::quota::Meters -> Entry::Report -> log -> status documents -> every node's table
//! ```
//!
//! Totals are status documents, so they create no revision, outlast a rollback, and are in backups. An account is
//! one caller of one policy, and has the ID `POLICY/CALLER`. Applying an entry needs no clock and no calendar.

mod calendar;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::Read as _;

use serde::{Deserialize, Serialize};

pub use self::calendar::{Calendar, Period, Unit};
use crate::{CommandBody, Status, StatusChanges, Stored, Timestamp};

/// The key of the status document that carries an entry. It is never stored.
const ENTRY_KEY: &str = "usage";
const ENTRY_BYTES_MAX: u64 = 8 << 20;
/// The number of accounts in one entry, which keeps it quick to apply.
pub const ENTRY_ACCOUNTS_MAX: usize = 2_000;
/// The number of periods of each length that an account keeps.
const PERIODS_KEPT: usize = 13;
/// The number of processes whose last report is remembered.
const SENDERS_MAX: usize = 5_000;

/// The used amount, and the part of it that was estimated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount(pub u64, pub u64);

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        *self = Amount(
            self.0.saturating_add(other.0),
            self.1.saturating_add(other.1),
        );
    }
}

/// The amounts of one account, by the labels of their periods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals(pub BTreeMap<String, Amount>);

/// The number of a policy's accounts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Callers(pub usize);

/// The last report of one process.
#[derive(Serialize, Deserialize)]
struct Sender {
    sequence: u64,
    status_version: u64,
}

impl Stored for Totals {
    const PREFIX: &'static str = "usage/";
}

impl Stored for Callers {
    const PREFIX: &'static str = "usage-callers/";
}

impl Stored for Sender {
    const PREFIX: &'static str = "usage-senders/";
}

/// The name of a report. A process sends a report only after its previous one is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportId {
    /// The random number that the process drew at its start.
    pub sender: u64,
    /// The report's number within that process.
    pub sequence: u64,
}

/// The amounts that one node has counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The name by which a repetition is recognised.
    pub id: ReportId,
    /// The account and the period of each amount.
    pub amounts: Vec<(String, String, Amount)>,
}

/// A change of the totals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// Adds amounts, unless they are already included.
    Report(Report),
    /// Removes from each account the periods whose labels start with a text.
    Erase(Vec<(String, String)>),
}

/// Splits a label into its period and its unit. Labels from before version 0.6.0 have no unit.
pub fn split_label(label: &str) -> (&str, Option<&str>) {
    label
        .split_once(' ')
        .map_or((label, None), |(period, unit)| (period, Some(unit)))
}

/// Returns true if the amount with this label counts for a period and a unit.
pub fn counts_for(label: &str, period: &str, unit: &str) -> bool {
    label
        .strip_prefix(period)
        .is_some_and(|rest| rest.ends_with(unit) || !rest.contains(' '))
}

impl Totals {
    /// Returns the amount that was used within a period. The empty unit stands for all.
    pub fn within(&self, period: &str, unit: &str) -> Amount {
        let mut sum = Amount::default();
        self.0
            .iter()
            .filter(|(label, _)| counts_for(label, period, unit))
            .for_each(|(_, amount)| sum += *amount);
        sum
    }

    /// Returns the totals of a policy's callers.
    pub fn of_policy(status: &Status, policy: &str) -> impl Iterator<Item = Totals> {
        let start = format!("{policy}/");
        let ids = status.under_from(Totals::PREFIX, &start).map(|(id, _)| id);
        ids.take_while(move |id| id.starts_with(&start))
            .filter_map(|id| Totals::read(status, id))
    }

    fn add(&mut self, period: &str, amount: Amount) {
        *self.0.entry(period.to_owned()).or_default() += amount;
        let oldest = self
            .0
            .keys()
            .rev()
            .filter(|label| label.len() == period.len())
            .nth(PERIODS_KEPT)
            .cloned();
        oldest.map(|label| self.0.remove(&label));
    }
}

impl ReportId {
    /// Returns true if the totals include the report.
    pub fn is_logged(self, status: &Status) -> bool {
        Sender::read(status, &self.sender.to_string())
            .is_some_and(|last| last.sequence >= self.sequence)
    }
}

impl Entry {
    /// Returns the command that carries this entry.
    pub fn command(&self) -> CommandBody {
        let packed = serde_json::to_vec(self)
            .ok()
            .and_then(|text| zstd::bulk::compress(&text, 1).ok());
        CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: vec![(ENTRY_KEY.to_owned(), packed.map(Into::into))],
        })
    }

    fn is_in(changes: &StatusChanges) -> bool {
        matches!(&changes.documents[..], [(key, _)] if key == ENTRY_KEY)
    }

    /// Returns the entry that `changes` carry.
    pub fn read(changes: &StatusChanges) -> Option<Entry> {
        let packed = changes
            .documents
            .first()
            .filter(|_| Entry::is_in(changes))?
            .1
            .as_deref()?;
        let mut text = Vec::new();
        zstd::Decoder::with_buffer(packed)
            .ok()?
            .take(ENTRY_BYTES_MAX)
            .read_to_end(&mut text)
            .ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// Returns the entry that removes accounts which have been idle for all kept periods, if there are any.
    pub fn expiring(status: &Status, now: Timestamp) -> Option<Entry> {
        // The further day covers all time zones.
        let start = |(unit, hours): (Unit, u64)| {
            Some(
                Calendar::new(unit, "UTC")?
                    .period(Timestamp(
                        now.0
                            .saturating_sub((PERIODS_KEPT as u64 * hours + 24) * 3_600_000),
                    ))
                    .label,
            )
        };
        let starts = [(Unit::Hour, 1), (Unit::Day, 24), (Unit::Month, 31 * 24)].map(start);
        let is_old = |label: &String| {
            let (label, _) = split_label(label);
            starts
                .iter()
                .flatten()
                .any(|start| start.len() == label.len() && *label < **start)
        };
        let idle = Totals::all(status).filter(|(_, totals)| totals.0.keys().all(is_old));
        let periods = idle.flat_map(|(account, totals)| {
            totals
                .0
                .into_keys()
                .map(|label| (account.to_owned(), label))
        });
        let periods = Vec::from_iter(periods.take(ENTRY_ACCOUNTS_MAX));
        (!periods.is_empty()).then_some(Entry::Erase(periods))
    }

    /// Returns the documents that this entry changes.
    pub(crate) fn effect(&self, status: &Status) -> StatusChanges {
        let mut accounts = BTreeMap::new();
        let mut documents = Vec::new();
        let stored = |account: &&String| Totals::read(status, account).unwrap_or_default();
        match self {
            Entry::Report(Report { id, .. }) if id.is_logged(status) => {}
            Entry::Report(Report { id, amounts }) => {
                for (account, period, amount) in amounts {
                    accounts
                        .entry(account)
                        .or_insert_with_key(stored)
                        .add(period, *amount);
                }
                let sender = id.sender.to_string();
                if Sender::read(status, &sender).is_none()
                    && status.under(Sender::PREFIX).count() >= SENDERS_MAX
                {
                    let oldest =
                        Sender::all(status).min_by_key(|(_, sender)| sender.status_version);
                    documents.extend(oldest.map(|(name, _)| Sender::remove(name)));
                }
                documents.push(
                    Sender {
                        sequence: id.sequence,
                        status_version: status.version(),
                    }
                    .put(&sender),
                );
            }
            Entry::Erase(periods) => {
                for (account, start) in periods {
                    accounts
                        .entry(account)
                        .or_insert_with_key(stored)
                        .0
                        .retain(|label, _| !label.starts_with(start));
                }
            }
        }
        let mut growth: BTreeMap<&str, isize> = BTreeMap::new();
        for (account, totals) in accounts {
            let (key, document) = if totals.0.is_empty() {
                Totals::remove(account)
            } else {
                totals.put(account)
            };
            *growth
                .entry(account.split('/').next().unwrap_or_default())
                .or_default() +=
                isize::from(document.is_some()) - isize::from(status.get(&key).is_some());
            documents.push((key, document));
        }
        for (policy, growth) in growth {
            let count = Callers::read(status, policy)
                .unwrap_or_default()
                .0
                .saturating_add_signed(growth);
            documents.push(if count == 0 {
                Callers::remove(policy)
            } else {
                Callers(count).put(policy)
            });
        }
        StatusChanges {
            term: None,
            documents,
        }
    }
}
