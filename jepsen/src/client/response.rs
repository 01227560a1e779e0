//! Parses HTTP responses and classifies the outcome of operations.

use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde_json::Value as Json;

use crate::history::{Key, Kind, Read, ReadAll, Written};
use crate::routes;

/// A complete HTTP response.
#[derive(Debug)]
pub(crate) struct ClientResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The JSON body, or null if the body is not JSON.
    pub(crate) body: Json,
}

/// A request that got no usable response.
#[derive(Debug)]
pub(crate) struct Failure {
    /// True if the connection failed, so the request was never sent.
    pub(crate) unsent: bool,
    pub(crate) text: String,
}

impl Failure {
    /// Creates a failure for a request that may have been sent.
    pub(crate) fn unknown(text: impl Into<String>) -> Failure {
        Failure {
            unsent: false,
            text: text.into(),
        }
    }

    /// Converts an HTTP client error, including its causes.
    pub(crate) fn of(error: &reqwest::Error) -> Failure {
        let mut text = error.to_string();
        let mut source = std::error::Error::source(error);
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        Failure {
            unsent: error.is_connect(),
            text,
        }
    }
}

impl ClientResponse {
    /// Returns a header's value as text.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the revision in the `raftgate-revision` header.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.header("raftgate-revision")?.parse().ok()
    }

    /// Returns the body, or an error if the status is not a success.
    pub(crate) fn success(&self) -> Result<&Json, Failure> {
        if self.status.is_success() {
            Ok(&self.body)
        } else {
            Err(Failure::unknown(self.problem()))
        }
    }

    /// Parses the response to a read of one route or a pair of routes. For a single route, 404
    /// means that the route does not exist.
    pub(crate) fn read(&self, keys: &[Key]) -> Result<Read, Failure> {
        let revision = self.revision();
        let found: Vec<Json> = match (self.status, keys) {
            (StatusCode::NOT_FOUND, [_]) => Vec::new(),
            (_, [_]) => vec![self.success()?.clone()],
            _ => self.success()?["items"]
                .as_array()
                .cloned()
                .unwrap_or_default(),
        };
        let revision = revision.ok_or_else(|| {
            Failure::unknown(format!("the response has no revision: {}", self.problem()))
        })?;
        let found = items(&found)?;
        let of_key = |key: &Key| {
            found
                .iter()
                .find(|item| item.key == *key)
                .map(|item| (item.revision, item.value))
        };
        Ok(Read {
            revision,
            items: keys.iter().map(of_key).collect(),
        })
    }

    /// Parses the response to a read of all routes, which must fit in one page.
    pub(crate) fn read_all(&self) -> Result<ReadAll, Failure> {
        let page = self.success()?;
        if page["continue"].is_string() {
            return Err(Failure::unknown(
                "the routes do not fit in one page, and separate pages may have different \
                 revisions",
            ));
        }
        let listed = page["items"].as_array().zip(self.revision());
        let (listed, revision) =
            listed.ok_or_else(|| Failure::unknown("the page has no items or no revision"))?;
        let items = items(listed)?
            .into_iter()
            .map(|item| (item.key, item.revision, item.value));
        Ok(ReadAll {
            revision,
            items: items.collect(),
        })
    }

    /// Formats the status and problem detail for the history.
    fn problem(&self) -> String {
        format!(
            "{}: {}",
            self.status.as_u16(),
            self.body["detail"].as_str().unwrap_or("no detail")
        )
    }
}

fn items(resources: &[Json]) -> Result<Vec<routes::Item>, Failure> {
    let read = |resource| {
        routes::read(resource)
            .ok_or_else(|| Failure::unknown(format!("not one of the test's routes: {resource}")))
    };
    resources.iter().map(read).collect()
}

/// Classifies the outcome of a write, and returns it with the result or the error text.
pub(crate) fn judge_write(
    response: Result<ClientResponse, Failure>,
) -> (Kind, Option<Written>, Option<String>) {
    let response = match response {
        Ok(response) => response,
        Err(Failure { unsent: true, text }) => return (Kind::Fail, None, Some(text)),
        Err(Failure {
            unsent: false,
            text,
        }) => return (Kind::Info, None, Some(text)),
    };
    if response.status.is_success() {
        let made = response.body["revision"]
            .as_u64()
            .zip(response.body["changed"].as_bool());
        return match made {
            Some((revision, changed)) => (Kind::Ok, Some(Written { revision, changed }), None),
            None => (
                Kind::Info,
                None,
                Some(format!(
                    "a successful response has no revision: {}",
                    response.body
                )),
            ),
        };
    }
    let kind = match response.body["outcome"].as_str() {
        Some("notApplied") => Kind::Fail,
        _ => Kind::Info,
    };
    (kind, None, Some(response.problem()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn response(status: u16, body: Json) -> ClientResponse {
        let headers = HeaderMap::from_iter([(
            reqwest::header::HeaderName::from_static("raftgate-revision"),
            reqwest::header::HeaderValue::from_static("7"),
        )]);
        ClientResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers,
            body,
        }
    }

    #[test]
    fn write_fails_only_if_definitely_not_applied() {
        let cases = [
            (
                Ok(response(200, json!({"revision": 4, "changed": true}))),
                Kind::Ok,
            ),
            (
                Ok(response(201, json!({"revision": 4, "changed": true}))),
                Kind::Ok,
            ),
            (Ok(response(200, json!({}))), Kind::Info),
            (
                Ok(response(412, json!({"outcome": "notApplied"}))),
                Kind::Fail,
            ),
            (
                Ok(response(503, json!({"outcome": "notApplied"}))),
                Kind::Fail,
            ),
            (Ok(response(503, json!({"outcome": "unknown"}))), Kind::Info),
            (Ok(response(504, json!({"outcome": "unknown"}))), Kind::Info),
            (Ok(response(500, Json::Null)), Kind::Info),
            (Ok(response(503, Json::Null)), Kind::Info),
            (
                Err(Failure {
                    unsent: true,
                    text: "refused".to_owned(),
                }),
                Kind::Fail,
            ),
            (Err(Failure::unknown("timed out")), Kind::Info),
        ];
        for (given, kind) in cases {
            let words = format!("{given:?}");
            assert_eq!(judge_write(given).0, kind, "{words}");
        }
        let made = judge_write(Ok(response(200, json!({"revision": 4, "changed": false})))).1;
        assert_eq!(
            made,
            Some(Written {
                revision: 4,
                changed: false
            })
        );
    }

    #[test]
    fn missing_route_is_a_result_but_a_second_page_is_an_error() {
        let missing = response(404, json!({"detail": "no such route"}))
            .read(&[3])
            .unwrap();
        assert_eq!(
            missing,
            Read {
                revision: 7,
                items: vec![None]
            }
        );
        assert!(response(503, json!({})).read(&[3]).is_err());
        let route = json!({"name": routes::name(3), "revision": 5, "spec": routes::spec(3, 11)});
        let pair = response(200, json!({"items": [route]}))
            .read(&[2, 3])
            .unwrap();
        assert_eq!(pair.items, [None, Some((5, 11))]);
        let page = json!({"items": [route], "continue": "x"});
        assert!(response(200, page).read_all().is_err());
        assert_eq!(
            response(200, json!({"items": [route]}))
                .read_all()
                .unwrap()
                .items,
            [(3, 5, 11)]
        );
    }
}
