//! The field `expiresAt` of keys and passwords.

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::Timestamp;
use crate::kinds::columns::elements;

/// A consumer's credentials that expire, each described as in logs, such as `key NAME` or `user NAME`.
pub type Expiries = Vec<(String, Timestamp)>;

/// Parses a date or a time.
///
/// # Errors
///
/// Returns a description of the valid forms.
pub fn parse(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&format!("{text}T00:00:00Z"), &Rfc3339));
    time.map(|time| Timestamp::of_seconds(time.unix_timestamp().max(0)))
        .map_err(|_| {
            "must be a date such as 2030-01-31, or a time with its seconds and zone, such as \
             2030-01-31T12:00:00Z"
        })
}

/// Returns a valid time for one whose offset lacks its colon, which older members need.
pub fn with_colon(text: &str) -> Option<String> {
    let text = text.trim();
    let (start, minutes) = text.split_at_checked(text.len().checked_sub(2)?)?;
    Some(format!("{start}:{minutes}")).filter(|time| parse(time).is_ok())
}

pub(super) fn respell(fields: &mut serde_json::Map<String, Value>) {
    if let Some(Value::String(text)) = fields.get_mut("expiresAt")
        && let Some(time) = with_colon(text)
    {
        *text = time;
    }
}

/// Returns the expiries in the valid spec of a consumer.
pub fn expiries(spec: &Value) -> Expiries {
    let lists = [
        ("apiKeys", "key", "name"),
        ("passwords", "user", "username"),
        ("signingKeys", super::SigningKey::NOUN, "issuer"),
    ];
    let of_list = |(list, word, name)| {
        elements(&spec[list]).iter().filter_map(move |entry| {
            let end = parse(entry["expiresAt"].as_str()?).ok()?;
            Some((format!("{word} {}", entry[name].as_str()?), end))
        })
    };
    lists.into_iter().flat_map(of_list).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone_unless_it_is_a_date() {
        for text in [
            "1970-01-02",
            "1970-01-02T00:00:00Z",
            "1970-01-02 01:00:00+01:00",
            "1970-01-02T00:00:00.000Z\n",
        ] {
            assert_eq!(parse(text), Ok(Timestamp(86_400_000)), "{text}");
        }
        for text in ["", "90d", "2030-02-30", "2030-01-31T12:00:00", "01/31/2030"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
