//! Read handlers for resource lists, the live table and the cluster status.
//!
//! Resource reads are linearizable unless the client passes `?consistency=local`. The table and the
//! cluster status are always this node's own view.

use axum::Extension;
use http::StatusCode;
use raftgate_api as api;
use raftgate_checks::reason_of;
use raftgate_model::{Digest, Kind, Name, Resource, ResourceKey, Revision, Selection, State};
use raftgate_table::PUBLICATIONS_MAX;
use serde::Deserialize;

use crate::protocol::body::offload;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::only_local;
use crate::protocol::consistency::state_for;
use crate::protocol::problem::Problem;
use crate::protocol::query::PAGE_BYTES_MAX;
use crate::protocol::query::PAGE_ITEMS_DEFAULT;
use crate::protocol::query::PAGE_ITEMS_MAX;
use crate::protocol::query::Parameters;
use crate::protocol::render::{
    Detail, Reply, Verbatim, ok_at, resource_text, system_time, text, text_at,
};

/// The maximum number of resources scanned for one page. With a `hostname` filter, a page may
/// therefore be short or even empty although more pages follow.
const PAGE_SCANNED_MAX: usize = 20_000;
/// The length of the checksum in a `continue` token, in hexadecimal digits.
const TOKEN_CHECK_CHARS: usize = 8;

/// `GET /v1/{kind-plural}?limit=&continue=&prefix=&hostname=`
pub(crate) async fn list(
    Admitted(shared, call): Admitted,
    Extension(kind): Extension<Kind>,
) -> Reply {
    let mut list_query = ListQuery::read(kind, &call.parameters)?;
    list_query.selection = call.principal.visible(list_query.selection);
    list_query.detail = call.principal.detail();
    let state = state_for(&shared, &call).await?;
    let revision = state.revision();
    // Parsing hostnames or redacting secrets is too slow for the async workers.
    let reads_documents = list_query.hostname.is_some()
        || !kind.secret_fields().is_empty()
        || list_query.detail == Detail::Masked;
    let cost = if reads_documents { usize::MAX } else { 0 };
    let body = offload(cost, move || Ok(list_query.page(&state))).await?;
    Ok(text_at(StatusCode::OK, revision, body))
}

/// The filters and position of a list request.
#[derive(Debug)]
struct ListQuery {
    kind: Kind,
    limit: usize,
    selection: Selection,
    detail: Detail,
    /// The name after which the page starts.
    after: Option<Name>,
    prefix: String,
    hostname: Option<String>,
}

impl ListQuery {
    fn read(kind: Kind, parameters: &Parameters) -> Result<ListQuery, Problem> {
        let prefix = parameters.get("prefix").unwrap_or_default().to_owned();
        let mut list_query = ListQuery {
            kind,
            limit: parameters.number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?,
            selection: Selection::default().with_prefixes(&[&prefix]),
            detail: Detail::Full,
            after: None,
            prefix,
            hostname: parameters.get("hostname").map(str::to_ascii_lowercase),
        };
        if let Some(token) = parameters.get("continue") {
            list_query.after = Some(list_query.name_in(token)?);
        }
        Ok(list_query)
    }

    /// Builds the `continue` token for a page that ends at `name`. The token consists of the name
    /// plus a checksum of the name and the filters, so it stays valid even if the resource is
    /// deleted. The checksum only catches mistakes and is not a security measure.
    fn token(&self, name: &Name) -> String {
        let hostname = self
            .hostname
            .as_deref()
            .map(|hostname| format!("hostname={hostname}"))
            .unwrap_or_default();
        let parts = [self.kind.as_str(), &self.prefix, &hostname, name.as_str()];
        let check = Digest::of_parts(parts.map(str::as_bytes)).to_string();
        format!("{name}~{check:.TOKEN_CHECK_CHARS$}")
    }

    /// Returns the name in a `continue` token, after checking that the token was issued for the
    /// same filters.
    fn name_in(&self, token: &str) -> Result<Name, Problem> {
        let name = token
            .rsplit_once('~')
            .and_then(|(name, _)| Name::new(name).ok());
        name.filter(|name| self.token(name) == token)
            .ok_or_else(|| {
                let detail = "is not a value that an earlier page returned for the same kind, \
                              prefix and hostname";
                Problem::malformed(format!("query parameter \"continue\" {detail}"))
            })
    }

    fn page(&self, state: &State) -> String {
        let mut items = Vec::new();
        let mut last = None;
        let mut bytes = 0;
        let candidates = self
            .selection
            .resources_after(state, self.kind, self.after.as_ref());
        let mut candidates = candidates.enumerate().peekable();
        while let Some((scanned, resource)) = candidates.next() {
            if self.matches_hostname(resource) {
                let item = resource_text(resource, self.detail);
                bytes += item.len();
                items.push(Verbatim(item.into()));
            }
            let full = items.len() == self.limit
                || scanned + 1 == PAGE_SCANNED_MAX
                || bytes >= PAGE_BYTES_MAX;
            if full && candidates.peek().is_some() {
                last = Some(&resource.key.name);
                break;
            }
        }
        text(&api::Page {
            items,
            r#continue: last.map(|name| self.token(name)),
        })
    }

    fn matches_hostname(&self, resource: &Resource) -> bool {
        let Some(hostname) = &self.hostname else {
            return true;
        };
        let hosts = serde_json::from_slice::<Hosts>(&resource.spec).unwrap_or_default();
        hosts
            .hostnames
            .iter()
            .any(|known| known.eq_ignore_ascii_case(hostname))
    }
}

/// The only spec field that the `hostname` filter needs.
#[derive(Debug, Default, Deserialize)]
struct Hosts {
    #[serde(default)]
    hostnames: Vec<String>,
}

/// `GET /v1/table`: describes the routing table that this node serves.
pub(crate) async fn table(Admitted(shared, call): Admitted) -> Reply {
    only_local(&call)?;
    let snapshot = shared.admin.live.load();
    let counts = snapshot.counts();
    let listeners = shared.admin.listeners();
    let listeners: Vec<&str> = listeners
        .iter()
        .map(|listener| listener.open.name())
        .collect();
    let with_reason = |key: &ResourceKey, reason: &str| api::NotCompiled {
        kind: key.kind.to_string(),
        name: key.name.to_string(),
        reason: reason.to_owned(),
    };
    let elsewhere = snapshot
        .bound_elsewhere(&listeners)
        .map(|(route, listener)| {
            with_reason(
                route,
                &format!("listener {listener:?} does not exist on this node"),
            )
        });
    let waiting = snapshot.waiting().filter_map(|(route, _)| {
        let reason = reason_of(&snapshot.conflict_of(&route)?);
        Some(with_reason(&route, &call.principal.tell(&reason)))
    });
    let not_compiled = snapshot
        .not_compiled()
        .map(|(key, reason)| with_reason(key, reason))
        .chain(waiting)
        .chain(elsewhere);
    let mut not_compiled = not_compiled.filter(|resource| call.principal.sees(&resource.name));
    let listed: Vec<_> = not_compiled.by_ref().take(PAGE_ITEMS_MAX).collect();
    let not_compiled_count = match call.principal.scope {
        None => counts.not_compiled + snapshot.bound_elsewhere(&listeners).count(),
        Some(_) => listed.len() + not_compiled.count(),
    };
    let endpoints_from = if snapshot.has_local_endpoints {
        "local"
    } else {
        "cluster"
    };
    let body = api::Table {
        revision: snapshot.revision,
        digest: snapshot.digest.to_string(),
        endpoints_version: snapshot.endpoints_version,
        endpoints_from: endpoints_from.to_owned(),
        routes: counts.routes,
        services: counts.services,
        certificates: counts.certificates,
        published_at: snapshot.published_at().map(system_time),
        listeners: listeners.iter().map(|&name| name.to_owned()).collect(),
        not_compiled_count,
        not_compiled: listed,
    };
    Ok(ok_at(snapshot.revision, &body))
}

/// `GET /v1/table/publications?fromRevision=&limit=`: lists when this node published recent
/// revisions, according to the machine's monotonic clock. These timestamps allow propagation delay
/// to be measured more precisely than polling does.
pub(crate) async fn publications(Admitted(shared, call): Admitted) -> Reply {
    let from = call.parameters.number("fromRevision", 1, usize::MAX)?;
    let limit = call
        .parameters
        .number("limit", PAGE_ITEMS_DEFAULT, PUBLICATIONS_MAX)?;
    let publications = shared
        .admin
        .live
        .publications(Revision(from as u64), limit)
        .into_iter()
        .map(|publication| api::Publication {
            revision: publication.revision,
            monotonic_nanos: publication.monotonic_nanos,
        });
    let body = api::Publications {
        publications: publications.collect(),
    };
    Ok(ok_at(shared.admin.live.load().revision, &body))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::*;
    use raftgate_model::{Command, CommandBody, Operation, Timestamp, Transaction};

    fn state(names: &[&str]) -> State {
        let operations = names.iter().map(|name| Operation::Put {
            key: ResourceKey::new(Kind::Route, Name::new(name).expect("a name")),
            spec: Bytes::from(format!("{{\"hostnames\":[\"{}.example\"]}}", &name[..1])),
        });
        let transaction = Transaction {
            operations: operations.collect(),
            ..Transaction::default()
        };
        let body = CommandBody::Transaction(transaction);
        State::default()
            .preview(&Command {
                proposed_at: Timestamp(1),
                actor: "test".to_owned(),
                body,
            })
            .1
    }

    fn pages(state: &State, query: &str) -> Vec<String> {
        let mut names = Vec::new();
        let mut token = String::new();
        loop {
            let page = read(Kind::Route, &format!("{query}{token}"))
                .expect("wanted")
                .page(state);
            let page: Value = serde_json::from_str(&page).expect("JSON");
            let items = page["items"].as_array().expect("items");
            names.extend(
                items
                    .iter()
                    .filter_map(|item| item["name"].as_str().map(str::to_owned)),
            );
            match page["continue"].as_str() {
                Some(next) => token = format!("&continue={next}"),
                None => return names,
            }
        }
    }

    fn read(kind: Kind, query: &str) -> Result<ListQuery, Problem> {
        let uri = format!("/v1/routes?{query}").parse().expect("a URI");
        let parameters = Parameters::read(&uri, &["limit", "prefix", "hostname", "continue"])
            .expect("parameters");
        ListQuery::read(kind, &parameters)
    }

    #[test]
    fn a_token_resumes_after_its_page_and_other_tokens_are_rejected() {
        let page = |state: &State, query: &str| -> Value {
            let page = read(Kind::Route, query).map(|list_query| list_query.page(state));
            serde_json::from_str(&page.unwrap_or_else(|problem| panic!("{query}: {problem:?}")))
                .expect("JSON")
        };
        let first = page(&state(&["aa", "ab", "ac"]), "limit=2&prefix=a");
        let token = first["continue"].as_str().expect("a token");
        // The last resource of the previous page may have been deleted.
        let next = page(
            &state(&["aa", "ac"]),
            &format!("limit=7&prefix=a&continue={token}"),
        );
        assert_eq!(
            (
                next["items"].as_array().map(Vec::len),
                &next["items"][0]["name"]
            ),
            (Some(1), &json!("ac"))
        );
        let mut cases = vec![(Kind::Service, format!("prefix=a&continue={token}"))];
        let others = [
            token.to_owned(),
            format!("{token}&prefix=ab"),
            format!("{token}&prefix=a&hostname=h"),
        ];
        cases.extend(others.map(|query| (Kind::Route, format!("continue={query}"))));
        for token in [
            "",
            "ab",
            "zzz",
            "~",
            "ab~",
            "ab~00000000",
            "A~1",
            "%2F",
            &token.replace("ab", "ac"),
            &format!("{token}0"),
        ] {
            cases.push((Kind::Route, format!("prefix=a&continue={token}")));
        }
        for (kind, query) in cases {
            let problem = read(kind, &query).expect_err(&query);
            assert!(
                problem
                    .detail()
                    .contains("\"continue\" is not a value that an earlier page returned"),
                "{query}: {problem:?}"
            );
        }
    }

    #[test]
    fn pages_list_every_resource_once_in_order() {
        let names = ["0", "a", "a--0", "a-b", "a.b", "a0", "a_b", "ab", "b", "z9"];
        let state = state(&names);
        for limit in 1..=11 {
            assert_eq!(
                pages(&state, &format!("limit={limit}")),
                names,
                "limit {limit}"
            );
            for prefix in ["a", "a-", "a_", "ab", "b", "z", "A", "-", "zz", "a--0"] {
                let expected: Vec<&str> = names
                    .iter()
                    .copied()
                    .filter(|name| name.starts_with(prefix))
                    .collect();
                assert_eq!(
                    pages(&state, &format!("limit={limit}&prefix={prefix}")),
                    expected,
                    "limit {limit}, prefix {prefix}"
                );
            }
        }
        assert_eq!(pages(&state, "limit=1&hostname=B.example"), ["b"]);
        assert!(pages(&state, "prefix=b&hostname=a.example").is_empty());
    }
}
