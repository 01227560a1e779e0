//! Parses the registration requests of endpoints.

use std::net::SocketAddr;

use crate::schema::cursor::Cursor;
use crate::schema::host;
use crate::schema::report::Report;
use crate::spec::Registration;

/// The statuses, each with whether it means that the endpoint is draining.
pub(crate) const STATUSES: [(&str, bool); 2] = [("Ready", false), ("Draining", true)];

/// Parses a registration document.
pub(crate) fn registration(cursor: &Cursor<'_>, report: &mut Report) -> Option<Registration> {
    let object = cursor.object(report)?;
    let ttl = object.duration("ttl", report);
    let weight = object.integer("weight", report);
    let is_draining = object.choice("status", &STATUSES, report);
    object.optional("zone", |field| field.string(report))?;
    let address = object.read("address", reachable, report);
    Some(Registration {
        address: address?,
        weight: weight?,
        ttl: ttl?,
        is_draining: is_draining?,
    })
}

/// Parses an address and rejects wildcard addresses such as `0.0.0.0`, which cannot be connected
/// to.
fn reachable(text: &str) -> Result<String, String> {
    let address = host::address(text)?;
    match address.parse::<SocketAddr>() {
        Ok(parsed) if parsed.ip().is_unspecified() => Err(format!(
            "{address} is a wildcard listen address; use an address that the gateway can connect \
             to"
        )),
        _ => Ok(address),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::spec::parse_registration;

    #[test]
    fn registrations_round_trip_and_errors_are_reported() {
        let parsed = parse_registration(&json!({"address": "10.0.0.7:8080"}))
            .unwrap()
            .spec;
        let expected = Registration {
            address: "10.0.0.7:8080".into(),
            weight: 1,
            ttl: Duration::from_secs(30),
            is_draining: false,
        };
        assert_eq!(parsed, expected);
        assert_eq!(parse_registration(&parsed.document()).unwrap().spec, parsed);
        for (document, path, part) in [
            (json!({}), "/address", "is required"),
            (json!({"address": "a"}), "/address", "host:port"),
            (
                json!({"address": "0.0.0.0:80"}),
                "/address",
                "is a wildcard listen address",
            ),
            (
                json!({"address": "a:1", "ttl": "1s"}),
                "/ttl",
                "must be from 5s to 24h",
            ),
            (
                json!({"address": "a:1", "ttl": 10}),
                "/ttl",
                "such as \"5s\"",
            ),
            (
                json!({"address": "a:1", "status": "up"}),
                "/status",
                "valid values are Ready, Draining",
            ),
            (
                json!({"address": "a:1", "tags": []}),
                "/tags",
                "not supported yet",
            ),
        ] {
            let errors = parse_registration(&document).unwrap_err();
            assert!(
                errors.len() == 1 && errors[0].path == path && errors[0].message.contains(part),
                "{document} {errors:?}"
            );
        }
    }
}
