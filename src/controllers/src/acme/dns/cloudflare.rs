//! Changes TXT records through Cloudflare's API, in which each value is a record of its own.

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use itertools::Itertools as _;
use raftgate_model::acme::{Credentials, Hosted};
use raftgate_model::hostname::{to_ascii, to_unicode};
use raftgate_model::spec::Secret;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::{Action, Record, encoded, read_credentials};
use crate::acme::failure::{Failure, Limit};
use crate::acme::http::Sender;
use crate::acme::job::Job;

const URL: &str = "https://api.cloudflare.com/client/v4";
/// The lowest TTL that all plans allow.
const TTL: u32 = 60;
const PAGES_MAX: u64 = 100;
/// The error codes for a record that exists already, and for one that no longer does.
const HARMLESS: [u64; 3] = [81_057, 81_058, 81_044];

pub(super) struct Cloudflare<'a> {
    pub(super) sender: Sender,
    pub(super) url: String,
    pub(super) token: Zeroizing<String>,
    pub(super) zone_id: Option<&'a str>,
}

fn failure(reason: impl std::fmt::Display) -> Failure {
    Failure::interrupted(format!("Cloudflare: {reason}"))
}

impl<'a> Cloudflare<'a> {
    pub(super) async fn new(
        job: &Job,
        hosted: &'a Hosted<Secret>,
    ) -> Result<Cloudflare<'a>, Failure> {
        let (context, issuer) = (&job.context, &job.work.issuer);
        let (token, url) = match &hosted.credentials {
            Credentials::Stored { secret, url } => (
                context.secret(issuer, "dns/cloudflare/token", secret)?,
                url.clone(),
            ),
            Credentials::Named(name) => {
                let entry = context.settings.get().acme.cloudflare.get(name).cloned();
                read_credentials("cloudflare", name, entry).await?
            }
        };
        if token.is_empty()
            || !token
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            return Err(failure(
                "the token must be one word, without quotes or `Bearer`",
            ));
        }
        Ok(Cloudflare {
            sender: context.sender(issuer, &std::sync::Arc::default()),
            url: url.unwrap_or_else(|| URL.to_owned()),
            token,
            zone_id: hosted.zone_id.as_deref(),
        })
    }

    pub(super) async fn change(&self, record: &Record, action: Action) -> Result<(), Failure> {
        let name = record.plain_name();
        let path = format!("/zones/{}/dns_records", encoded(&self.zone(&name).await?));
        if action == Action::Add {
            let content = format!("\"{}\"", record.value);
            let body = json!({"type": "TXT", "name": name, "content": content, "ttl": TTL});
            return self.call(Method::POST, &path, Some(body)).await.map(drop);
        }
        let query = format!("{path}?type=TXT&name.exact={}", encoded(&name));
        for found in self.list(&query).await? {
            let content = found["content"].as_str().unwrap_or_default();
            if content.trim_matches('"') == record.value
                && let Some(id) = found["id"].as_str()
            {
                self.call(Method::DELETE, &format!("{path}/{}", encoded(id)), None)
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the ID of the closest active zone. Another account may have an inactive one.
    pub(super) async fn zone(&self, name: &str) -> Result<String, Failure> {
        if let Some(id) = self.zone_id {
            return Ok(id.to_owned());
        }
        let mut zone = name;
        while let Some((_, parent)) = zone.split_once('.') {
            // A zone cannot start with `_acme-challenge`.
            if !zone.starts_with('_') {
                // Cloudflare knows an international zone by its name in Unicode.
                for spelling in [zone, &to_unicode(zone)].into_iter().dedup() {
                    let query = format!("/zones?name={}&status=active", encoded(spelling));
                    let zones = self.list(&query).await?;
                    let is_wanted = |found: &&Value| {
                        found["name"]
                            .as_str()
                            .is_some_and(|name| to_ascii(name) == zone)
                    };
                    if let Some(id) = zones
                        .iter()
                        .find(is_wanted)
                        .and_then(|found| found["id"].as_str())
                    {
                        return Ok(id.to_owned());
                    }
                }
            }
            zone = parent;
        }
        Err(failure(format!(
            "no active zone contains {name}; give the token `Zone:Read` for it, or set `zoneId`"
        )))
    }

    async fn list(&self, query: &str) -> Result<Vec<Value>, Failure> {
        let mut items = Vec::new();
        for page in 1..=PAGES_MAX {
            let path = format!("{query}&per_page=50&page={page}");
            let body = self.call(Method::GET, &path, None).await?;
            let result = body["result"].as_array().map_or(&[][..], Vec::as_slice);
            items.extend_from_slice(result);
            let pages = body["result_info"]["total_pages"].as_u64();
            if result.is_empty() || pages.is_some_and(|pages| pages <= page) {
                break;
            }
        }
        Ok(items)
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(
                AUTHORIZATION,
                format!("Bearer {}", *self.token).into_bytes(),
            )
            .header(CONTENT_TYPE, "application/json")
            .body(
                body.map(|it| Full::from(it.to_string()))
                    .unwrap_or_default(),
            );
        let response = self.sender.send(request.map_err(failure)?, |_| true).await;
        let response = response.map_err(failure)?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let errors = body["errors"].as_array().map_or(&[][..], Vec::as_slice);
        let is_harmless = |it: &Value| it["code"].as_u64().is_some_and(|it| HARMLESS.contains(&it));
        if body["success"] == true || (!errors.is_empty() && errors.iter().all(is_harmless)) {
            return Ok(body);
        }
        let status = response.status();
        let messages = errors
            .iter()
            .filter_map(|it| it["message"].as_str())
            .join("; ");
        let advice = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "; the token needs `DNS:Edit`",
            _ if errors.iter().any(|it| it["code"] == 6003) => "; use a token, not the global key",
            _ if body.is_null() && !status.is_server_error() => "no JSON; check `url`",
            _ => "",
        };
        Err(Failure {
            limit: (status == StatusCode::TOO_MANY_REQUESTS).then_some(Limit::DnsProvider),
            retry_after: self.sender.last().retry_after,
            ..failure(format!(
                "the API responded with {status}: {messages}{advice}"
            ))
        })
    }
}
