//! Changes TXT records through Amazon Route 53, in which a change replaces all values of a name.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use itertools::Itertools as _;
use raftgate_base::backoff::Backoff;
use raftgate_config::AcmeConfig;
use raftgate_model::acme::{AccessKey, Credentials, Hosted};
use roxmltree::{Document, Node};
use tokio::time::{Instant, sleep};

use super::aws::Key;
use super::identity::{self, Environment};
use super::{Action, POLL_INTERVAL, RECORD_TTL, Record, encoded, read_credentials};
use crate::acme::failure::{Failure, Limit};
use crate::acme::http::Sender;
use crate::acme::job::Job;

const URL: &str = "https://route53.amazonaws.com";
const PAGES_MAX: usize = 1_000;
/// The delays after a throttled request. An account may send five requests a second.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
const RETRIES_MAX: u32 = 5;
const THROTTLED: [&str; 3] = [
    "Throttling",
    "ThrottlingException",
    "PriorRequestNotComplete",
];

pub(super) struct Route53<'a> {
    pub(super) sender: Sender,
    pub(super) url: String,
    pub(super) key: Key,
    pub(super) zone_id: Option<&'a str>,
}

struct Zone {
    id: String,
    name: String,
    is_private: bool,
}

fn failure(reason: impl std::fmt::Display) -> Failure {
    Failure::interrupted(format!("Route 53: {reason}"))
}

fn parse(text: &str) -> Result<Document<'_>, Failure> {
    Document::parse(text).map_err(|error| failure(format!("no XML ({error}); check `url`")))
}

fn elements<'a>(node: Node<'a, 'a>, name: &'a str) -> impl Iterator<Item = Node<'a, 'a>> {
    node.descendants()
        .filter(move |it| it.tag_name().name() == name)
}

/// Returns the text of the first element with this name, or an empty string.
pub(super) fn text<'a>(node: Node<'a, 'a>, name: &'a str) -> &'a str {
    let text = elements(node, name).next().and_then(|it| it.text());
    text.unwrap_or_default().trim()
}

/// Returns the last part of an ID such as `/change/C1`, for use in a path.
fn id(node: Node<'_, '_>) -> String {
    encoded(text(node, "Id").rsplit('/').next().unwrap_or_default())
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn zones_in(page: &Document<'_>) -> Vec<Zone> {
    let zones = elements(page.root(), "HostedZone").map(|zone| Zone {
        id: id(zone),
        name: text(zone, "Name").to_ascii_lowercase(),
        is_private: text(zone, "PrivateZone").eq_ignore_ascii_case("true"),
    });
    zones.collect()
}

/// Returns the key and the URL that the node's configuration has under `name`.
pub(super) async fn named_key(
    config: &AcmeConfig,
    name: &str,
    environment: Environment<'_>,
    sender: &Sender,
) -> Result<(Key, Option<String>), Failure> {
    if let Some(entry) = config.identities.get(name) {
        let key = identity::key(entry, environment, sender).await;
        let key =
            key.map_err(|problem| failure(format!("`acme.route53.{name}.identity`: {problem}")))?;
        return Ok((key, entry.url.clone()));
    }
    let (text, url) = read_credentials("route53", name, config.route53.get(name).cloned()).await?;
    let key = Key::parse(&text).ok_or_else(|| {
        failure(format!(
            "`acme.route53.{name}.file` needs `aws_access_key_id` and `aws_secret_access_key`, in \
             its only profile or in `[default]`, or the JSON that a `credential_process` prints; \
             no command is run"
        ))
    })?;
    Ok((key, url))
}

impl<'a> Route53<'a> {
    pub(super) async fn new(
        job: &Job,
        hosted: &'a Hosted<AccessKey>,
    ) -> Result<Route53<'a>, Failure> {
        let (context, issuer) = (&job.context, &job.work.issuer);
        let sender = context.sender(issuer, &std::sync::Arc::default());
        let (key, url) = match &hosted.credentials {
            Credentials::Stored { secret: key, url } => {
                let key = Key {
                    id: key.id.clone(),
                    secret: context.secret(issuer, "dns/route53/secretAccessKey", &key.secret)?,
                    session: None,
                };
                (key, url.clone())
            }
            Credentials::Named(name) => {
                let config = context.settings.get().acme.clone();
                named_key(&config, name, &|name| std::env::var(name).ok(), &sender).await?
            }
        };
        Ok(Route53 {
            sender,
            url: url.unwrap_or_else(|| URL.to_owned()),
            key,
            zone_id: hosted.zone_id.as_deref(),
        })
    }

    /// Adds or removes a value, and returns the ID of the change if there is one.
    pub(super) async fn change(
        &self,
        record: &Record,
        action: Action,
    ) -> Result<Option<String>, Failure> {
        let name = format!("{}.", record.plain_name());
        let path = format!("/hostedzone/{}/rrset", self.zone(&name).await?);
        let query = format!("{path}?maxitems=1&name={}&type=TXT", encoded(&name));
        let response = self.call(Method::GET, &query, String::new()).await?;
        let response = parse(&response)?;
        // The list starts at the name, so it may show the next record.
        let present = elements(response.root(), "ResourceRecordSet")
            .find(|it| text(*it, "Name").eq_ignore_ascii_case(&name) && text(*it, "Type") == "TXT");
        let old = present.into_iter().flat_map(|it| elements(it, "Value"));
        let old: Vec<_> = old.filter_map(|it| it.text()).collect();
        let value = format!("\"{}\"", record.value);
        let others: Vec<_> = old.iter().copied().filter(|it| *it != value).collect();
        let (verb, values) = match action {
            Action::Add => ("UPSERT", [others, vec![value.as_str()]].concat()),
            Action::Remove if others == old => return Ok(None),
            Action::Remove if others.is_empty() => ("DELETE", old),
            Action::Remove => ("UPSERT", others),
        };
        let ttl = present.and_then(|it| text(it, "TTL").parse().ok());
        let item = |it: &&str| {
            format!(
                "<ResourceRecord><Value>{}</Value></ResourceRecord>",
                escaped(it)
            )
        };
        let body = format!(
            "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
             <ChangeBatch><Changes><Change><Action>{verb}</Action><ResourceRecordSet>\
             <Name>{}</Name><Type>TXT</Type><TTL>{}</TTL><ResourceRecords>{}</ResourceRecords>\
             </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>",
            escaped(&name),
            ttl.unwrap_or(RECORD_TTL),
            values.iter().map(item).join(""),
        );
        let response = self.call(Method::POST, &path, body).await?;
        Ok(Some(id(parse(&response)?.root())))
    }

    /// Waits until all of Amazon's name servers have a change. A query reaches only some of them.
    pub(super) async fn wait(&self, change: &str, deadline: Instant) -> Result<(), Failure> {
        loop {
            let response = self
                .call(Method::GET, &format!("/change/{change}"), String::new())
                .await?;
            if text(parse(&response)?.root(), "Status") == "INSYNC" {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(failure(format!("the change {change} is still pending")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the ID of the closest public zone. The CA cannot see a private one.
    pub(super) async fn zone(&self, name: &str) -> Result<String, Failure> {
        if let Some(id) = self.zone_id {
            return Ok(id.to_owned());
        }
        // An account may have the permission for only one of the two lists.
        let mut zones = match self.zones_by_name(name).await {
            Err(error) if error.message.contains(": AccessDenied") => self.zones().await?,
            zones => zones?,
        };
        zones.retain(|zone| name == zone.name || name.ends_with(&format!(".{}", zone.name)));
        let public = zones.iter().filter(|zone| !zone.is_private);
        let problem = match public.max_set_by_key(|zone| zone.name.len())[..] {
            [zone] => return Ok(zone.id.clone()),
            [] if zones.is_empty() => "no hosted zone contains",
            [] => "only private zones contain",
            _ => "several public zones of one name contain",
        };
        Err(failure(format!(
            "{problem} {name}; check the key's account, or set `zoneId`"
        )))
    }

    /// Returns the zones of `name` and of its parents, up to the first that is public.
    async fn zones_by_name(&self, mut name: &str) -> Result<Vec<Zone>, Failure> {
        let mut zones = Vec::new();
        while let Some((_, parent)) = name.split_once('.') {
            // The list starts at the name, and continues with other zones.
            let path = format!("/hostedzonesbyname?dnsname={}&maxitems=100", encoded(name));
            let response = self.call(Method::GET, &path, String::new()).await?;
            zones.extend(
                zones_in(&parse(&response)?)
                    .into_iter()
                    .filter(|zone| zone.name == name),
            );
            if zones.iter().any(|zone| !zone.is_private) {
                break;
            }
            name = parent;
        }
        Ok(zones)
    }

    async fn zones(&self) -> Result<Vec<Zone>, Failure> {
        let mut zones = Vec::new();
        let mut path = "/hostedzone".to_owned();
        for _ in 0..PAGES_MAX {
            let response = self.call(Method::GET, &path, String::new()).await?;
            let page = parse(&response)?;
            zones.extend(zones_in(&page));
            match text(page.root(), "NextMarker") {
                "" => break,
                marker => path = format!("/hostedzone?marker={}", encoded(marker)),
            }
        }
        Ok(zones)
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<String, Failure> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/2013-04-01{path}", self.url))
            .header(http::header::CONTENT_TYPE, "application/xml");
        let mut request = request.body(Bytes::from(body)).map_err(failure)?;
        let mut retries = 0;
        loop {
            self.key
                .sign(&mut request, SystemTime::now())
                .map_err(failure)?;
            let response = self
                .sender
                .send(request.clone().map(Full::new), |_| true)
                .await;
            let response = response.map_err(failure)?;
            let (status, body) = (response.status(), String::from_utf8_lossy(response.body()));
            if status.is_success() {
                return Ok(body.into_owned());
            }
            let [code, message] = ["Code", "Message"].map(|name| {
                let document = Document::parse(&body);
                document.map_or(String::new(), |it| text(it.root(), name).to_owned())
            });
            let is_throttled =
                THROTTLED.contains(&&*code) || status == StatusCode::TOO_MANY_REQUESTS;
            let retry_after = self.sender.last().retry_after;
            if !is_throttled || retries == RETRIES_MAX || retry_after > crate::acme::now() {
                // The text about a wrong signature repeats the request with its session token.
                let message = message.lines().next().unwrap_or_default();
                return Err(Failure {
                    limit: is_throttled.then_some(Limit::DnsProvider),
                    retry_after,
                    ..failure(format!(
                        "the API responded with {status}: {code}: {message}"
                    ))
                });
            }
            sleep(BACKOFF.delay(retries).mul_f64(0.5 + fastrand::f64())).await;
            retries += 1;
        }
    }
}
