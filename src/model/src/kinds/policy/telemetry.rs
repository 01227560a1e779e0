//! The `telemetry` section of a policy, which selects the requests and headers for logs and traces.

use http::HeaderName;

use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

const HEADERS_MAX: usize = 16;
const LOGS: [(&str, Logged); 3] = [
    ("All", Logged::ALL),
    ("Failures", Logged::FAILURES),
    ("None", Logged::NONE),
];

/// A share of requests, in parts per million.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PerMillion(pub u32);

impl PerMillion {
    /// All requests.
    pub const ALL: PerMillion = PerMillion(1_000_000);
    /// No request.
    pub const NONE: PerMillion = PerMillion(0);

    /// Converts a ratio, or returns `None` unless it is between 0 and 1.
    pub fn of(ratio: f64) -> Option<PerMillion> {
        (0.0..=1.0)
            .contains(&ratio)
            .then(|| PerMillion((ratio * 1e6).round() as u32))
    }

    /// Returns true if a random `point` is within the share. For the lower half of a trace's ID, this
    /// matches OpenTelemetry's `TraceIdRatioBased`, so services with one ratio sample the same traces.
    pub fn covers(self, point: u64) -> bool {
        self == PerMillion::ALL || point >> 1 < (1 << 63) / 1_000_000 * u64::from(self.0)
    }
}

/// The requests that get a line in the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Logged {
    /// Whether every failure is logged.
    pub failures: bool,
    /// The logged share of the remaining requests.
    pub share: PerMillion,
}

impl Logged {
    /// All requests.
    pub const ALL: Logged = Logged {
        failures: true,
        share: PerMillion::ALL,
    };
    const FAILURES: Logged = Logged {
        failures: true,
        share: PerMillion::NONE,
    };
    const NONE: Logged = Logged {
        failures: false,
        share: PerMillion::NONE,
    };

    /// Returns true if a request is logged. `point` returns a random number.
    pub fn includes(self, is_failure: bool, point: impl FnOnce() -> u64) -> bool {
        self == Logged::ALL || (is_failure && self.failures) || self.share.covers(point())
    }

    /// Returns the requests that either selection logs.
    #[must_use]
    pub fn or(self, other: Logged) -> Logged {
        Logged {
            failures: self.failures || other.failures,
            share: self.share.max(other.share),
        }
    }
}

/// The section's settings, or those of all policies of a request together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Telemetry {
    /// The field `traceShare`.
    pub traced: Option<PerMillion>,
    /// The fields `log` and `logShare`.
    pub logged: Option<Logged>,
    /// The request's headers to record.
    pub request_headers: Vec<HeaderName>,
    /// The response's headers to record.
    pub response_headers: Vec<HeaderName>,
}

impl Telemetry {
    /// Returns true if a header's name suggests that it carries a credential or a cookie.
    pub fn suggests_credential(name: &HeaderName) -> bool {
        const WORDS: &str = "apikey assertion auth authorization cookie credential csrf jwt oidc otp pass passwd \
                             password pwd secret session signature token xsrf";
        let name = name.as_str().replace('_', "-");
        // Authorization services name the caller in these.
        let name = name.trim_start_matches("x-auth-request-");
        name.contains("api-key")
            || name == "sec-websocket-protocol"
            || name
                .split('-')
                .any(|word| WORDS.split(' ').any(|known| known == word))
    }
}

pub(super) fn field() -> Field {
    let field = |name, ty, doc| Field::new(name, ty, doc).harmless();
    let headers = || Type::text(256).list(HEADERS_MAX);
    let section = Type::object([
        field(
            "traceShare",
            Type::text(16),
            "The share of requests that are traced, from `0%` to `100%`. Defaults to the node's \
             `tracing.sample_ratio`.",
        ),
        field(
            "log",
            Type::choice(&LOGS),
            "The requests that are written to the access log. Failures have a counted status of 400 \
             or more. Defaults to `All`, or to `None` with `logShare`.",
        ),
        field(
            "logShare",
            Type::text(16),
            "The share of the other requests that are logged too, such as `0.5%`.",
        ),
        field(
            "requestHeaders",
            headers(),
            "The request's headers to record in the log and the span, except credentials and cookies.",
        ),
        field(
            "responseHeaders",
            headers(),
            "The response's headers to record.",
        ),
    ]);
    field("telemetry", section, "Settings for logs and traces.")
}

pub(super) fn parse(section: &Cursor<'_>, report: &mut Report) -> Option<Telemetry> {
    let object = section.object(report)?;
    let traced = object
        .get("traceShare")
        .and_then(|field| share(&field, report));
    let mut logged = object
        .get("log")
        .and_then(|field| field.choice(&LOGS, report));
    if let Some(field) = object.get("logShare") {
        if logged == Some(Logged::ALL) {
            field.fail(report, "has no effect with `log: All`; remove one of them");
        }
        logged = share(&field, report).map(|share| Logged {
            share,
            ..logged.unwrap_or(Logged::NONE)
        });
    }
    let [request_headers, response_headers] = ["requestHeaders", "responseHeaders"].map(|name| {
        let list = object.list(name, report);
        let names = list
            .iter()
            .filter_map(|entry| entry.read(recordable, report));
        names.collect()
    });
    Some(Telemetry {
        traced,
        logged,
        request_headers,
        response_headers,
    })
}

fn share(field: &Cursor<'_>, report: &mut Report) -> Option<PerMillion> {
    let text = if field.is_string() {
        field.string(report)?
    } else {
        ""
    };
    let percent = text
        .trim()
        .strip_suffix('%')
        .and_then(|number| number.trim().parse().ok());
    let percent = percent.filter(|percent: &f64| *percent == 0.0 || *percent >= 0.0001);
    let share = percent.and_then(|percent| PerMillion::of(percent / 100.0));
    if share.is_none() {
        let message = "must be `0%`, or a percentage from `0.0001%` to `100%`, with its sign";
        field.fail(report, message);
    }
    share
}

fn recordable(text: &str) -> Result<HeaderName, String> {
    let name = header_name(text)?;
    if text.contains('*') {
        return Err("must be one header's name, because patterns are not supported".to_owned());
    }
    if Telemetry::suggests_credential(&name) {
        return Err(format!(
            "{name} may carry a credential or a cookie, so it cannot be recorded; remove it"
        ));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::parse_policy;

    fn parsed(section: Value) -> Result<Telemetry, String> {
        let parsed = parse_policy(&json!({"telemetry": section}));
        let spec = parsed.map_err(|errors| errors[0].message.clone())?.spec;
        Ok(spec.telemetry.unwrap())
    }

    #[test]
    fn a_share_is_a_percentage() {
        for (text, parts) in [
            ("100%", 1_000_000),
            ("0.0001%", 1),
            (" 2.5 %", 25_000),
            ("0%", 0),
        ] {
            let traced = parsed(json!({"traceShare": text})).unwrap().traced;
            assert_eq!(traced, Some(PerMillion(parts)));
        }
        for value in json!([0.1, 1, "0.1", "101%", "-1%", "0.00001%", "NaN%", "0,5%"])
            .as_array()
            .unwrap()
        {
            let error = parsed(json!({"traceShare": value})).unwrap_err();
            assert!(error.contains("percentage"), "{value}: {error}");
        }
        let error = parsed(json!({"log": "All", "logShare": "1%"})).unwrap_err();
        assert!(error.contains("no effect"), "{error}");
    }

    #[test]
    fn credentials_and_cookies_cannot_be_recorded() {
        for name in [
            "Authorization",
            "Proxy-Authorization",
            "Set-Cookie",
            "X_API_KEY",
            "X-Amzn-Oidc-Data",
            "X-Auth-Request-Access-Token",
        ] {
            let error = parsed(json!({"responseHeaders": [name]})).unwrap_err();
            assert!(error.contains("cannot be recorded"), "{name}: {error}");
        }
        let harmless = [
            "X-Tenant",
            "X-RateLimit-Remaining-Tokens",
            "Idempotency-Key",
            "X-Auth-Request-User",
        ];
        parsed(json!({"requestHeaders": harmless})).unwrap();
    }
}
