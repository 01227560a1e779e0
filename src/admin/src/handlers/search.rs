//! `GET /v1/search` finds resources by a text or by a reference, and `GET /v1/kinds` describes its
//! results.
//!
//! A search scans the stored bytes, because an index would cost memory on every node. A hit counts
//! only if the client may see the text, so a search cannot probe hashes or masked values.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State as Shares;
use axum::response::Response;
use raftgate_api::{self as api, Page, SearchHit};
use raftgate_model::schema::walk::references_in;
use raftgate_model::{Kind, Name, Resource, ResourceKey, Selection, State};
use regex::bytes::{Regex, RegexBuilder};
use serde_json::Value;

use super::overview::report::endpoint_count;
use super::route_path::protection;
use crate::Shared;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::state_for;
use crate::protocol::problem::Problem;
use crate::protocol::query::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::protocol::render::{Detail, Reply, ok_at, shown_value, time};
use crate::queries;

/// The time after which a search returns the hits so far.
const SCAN_TIME_MAX: Duration = Duration::from_millis(200);
/// The number of resources between two readings of the clock.
const CLOCK_INTERVAL: usize = 256;
const TEXT_BYTES_MAX: usize = 256;

/// `GET /v1/kinds`
pub(crate) async fn kinds(Shares(shared): Shares<Arc<Shared>>) -> Response {
    let describe = |kind: Kind| {
        let info = kind.info();
        let columns = info.columns.iter();
        api::KindDescription {
            name: info.name.to_owned(),
            plural: info.plural.to_owned(),
            description: info.doc.to_owned(),
            columns: columns.map(|column| column.heading.to_owned()).collect(),
            delegable: info.is_delegable,
            route: kind.is_route(),
            traffic: kind.has_traffic(),
        }
    };
    let items = Kind::ALL.map(describe).into();
    let revision = shared.admin.cluster.state().revision();
    ok_at(revision, &api::Kinds { items })
}

/// `GET /v1/search?q=&kind=&uses=&limit=&continue=`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let search = Search::read(&call)?;
    let state = state_for(&shared, &call).await?;
    let revision = state.revision();
    let (table, listeners) = (shared.admin.live.load(), shared.admin.listeners());
    let find = move || {
        let mut page = search.page(&state);
        for hit in &mut page.items {
            let route = key(&format!("{}/{}", hit.kind, hit.name));
            hit.protection =
                route.and_then(|it| protection(&table, &call.principal, &listeners, &it));
        }
        Ok(page)
    };
    let mut page = offload(usize::MAX, find).await?;
    add_health(&shared, &mut page.items).await;
    Ok(ok_at(revision, &page))
}

async fn add_health(shared: &Shared, hits: &mut [SearchHit]) {
    let is_service = |hit: &SearchHit| hit.kind == Kind::Service.as_str();
    if !hits.iter().any(is_service) {
        return;
    }
    let reports = shared.members.all(&queries::Status).await;
    let excluded = super::overview::report::excluded_counts(&reports);
    let table = shared.admin.live.load();
    for hit in hits.iter_mut().filter(|hit| is_service(hit)) {
        let name = Name::new(&hit.name).ok();
        hit.health = name.and_then(|name| table.service(&name)).map(|service| {
            let endpoints = endpoint_count(shared, service);
            let excluded = excluded.get(hit.name.as_str()).copied().unwrap_or(0);
            api::ServiceHealth {
                endpoints,
                healthy: endpoints.saturating_sub(excluded),
            }
        });
    }
}

/// A text to find, in any letter case.
struct Text {
    plain: Regex,
    /// The text as it appears in a JSON string.
    escaped: Regex,
}

impl Text {
    fn new(text: &str) -> Result<Text, Problem> {
        let literal = |text: &str| {
            let mut builder = RegexBuilder::new(&regex::escape(text));
            let built = builder.case_insensitive(true).build();
            built.map_err(|error| Problem::malformed(format!("query parameter \"q\": {error}")))
        };
        if text.len() > TEXT_BYTES_MAX {
            return Err(Problem::malformed(format!(
                "query parameter \"q\" is longer than {TEXT_BYTES_MAX} bytes"
            )));
        }
        let quoted = Value::from(text).to_string();
        Ok(Text {
            plain: literal(text)?,
            escaped: literal(&quoted[1..quoted.len() - 1])?,
        })
    }

    /// Returns the JSON pointer of the first field whose name or value contains the text.
    fn find_in(&self, value: &Value) -> Option<String> {
        let contains = |text: &str| self.plain.is_match(text.as_bytes());
        match value {
            Value::Object(fields) => fields.iter().find_map(|(name, value)| {
                let rest = contains(name).then(String::new);
                let rest = rest.or_else(|| self.find_in(value))?;
                let name = name.replace('~', "~0").replace('/', "~1");
                Some(format!("/{name}{rest}"))
            }),
            Value::Array(items) => items.iter().enumerate().find_map(|(index, item)| {
                let rest = self.find_in(item)?;
                Some(format!("/{index}{rest}"))
            }),
            Value::String(text) => contains(text).then(String::new),
            other => contains(&other.to_string()).then(String::new),
        }
    }
}

struct Search {
    text: Option<Text>,
    /// The resource that hits must refer to, and its name as a text.
    uses: Option<(ResourceKey, Text)>,
    selection: Selection,
    detail: Detail,
    limit: usize,
    /// The resource after which the page starts.
    after: Option<ResourceKey>,
}

impl Search {
    fn read(call: &Call) -> Result<Search, Problem> {
        let parameters = &call.parameters;
        let not_a_key = || {
            Problem::malformed("query parameter \"uses\" must be KIND/NAME, such as Service/orders")
        };
        let uses = parameters
            .get("uses")
            .map(|it| key(it).ok_or_else(not_a_key));
        let uses = uses.transpose()?;
        let after = parameters.get("continue").map(key);
        let after = after.map(|after| after.ok_or_else(Problem::foreign_continue));
        let selection = parameters.selection()?.with_kinds(|kind| {
            uses.as_ref()
                .is_none_or(|target| kind.info().can_refer_to(target.kind))
        });
        let with_text = |key: ResourceKey| Text::new(key.name.as_str()).map(|text| (key, text));
        let text = parameters.get("q").map(str::trim).filter(|q| !q.is_empty());
        Ok(Search {
            text: text.map(Text::new).transpose()?,
            uses: uses.map(with_text).transpose()?,
            selection: call.principal.visible(selection),
            detail: call.principal.detail(),
            limit: parameters.number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?,
            after: after.transpose()?,
        })
    }

    fn page(&self, state: &State) -> Page<SearchHit> {
        let deadline = Instant::now() + SCAN_TIME_MAX;
        let after = self.after.as_ref();
        let kinds = Kind::ALL.into_iter();
        let kinds = kinds.skip_while(|kind| after.is_some_and(|after| after.kind != *kind));
        let resources = kinds.flat_map(|kind| {
            let name = after.filter(|it| it.kind == kind).map(|it| &it.name);
            self.selection.resources_after(state, kind, name)
        });
        let mut resources = resources.enumerate().peekable();
        let mut items = Vec::new();
        let mut r#continue = None;
        while let Some((scanned, resource)) = resources.next() {
            items.extend(self.hit(resource));
            let is_late = (scanned + 1) % CLOCK_INTERVAL == 0 && Instant::now() >= deadline;
            if (is_late || items.len() == self.limit) && resources.peek().is_some() {
                r#continue = Some(format!("{}/{}", resource.key.kind, resource.key.name));
                break;
            }
        }
        Page { items, r#continue }
    }

    fn hit(&self, resource: &Resource) -> Option<SearchHit> {
        let ResourceKey { kind, name } = &resource.key;
        let mut field = None;
        if let Some((target, text)) = &self.uses {
            text.escaped.is_match(&resource.spec).then_some(())?;
            let mut references = references_in(*kind, &resource.spec);
            field = Some(references.find(|found| found.target == *target)?.pointer);
        }
        let text = self.text.as_ref();
        let wanted_in_spec = text.filter(|it| !it.plain.is_match(name.as_str().as_bytes()));
        // If a spec can have secrets, even the time of the search must not depend on them.
        if kind.secret_fields().is_empty()
            && self.detail != Detail::Masked
            && wanted_in_spec.is_some_and(|text| !text.escaped.is_match(&resource.spec))
        {
            return None;
        }
        let spec = shown_value(*kind, &resource.spec, self.detail);
        if let Some(text) = wanted_in_spec {
            field = Some(text.find_in(&spec)?);
        }
        let columns = kind.info().columns.iter();
        Some(SearchHit {
            kind: kind.to_string(),
            name: name.to_string(),
            revision: resource.revision,
            updated_at: time(resource.updated_at),
            cells: columns.map(|column| (column.cell)(&spec)).collect(),
            field,
            health: None,
            protection: None,
        })
    }
}

/// Parses `KIND/NAME`.
fn key(text: &str) -> Option<ResourceKey> {
    let (kind, name) = text.split_once('/')?;
    let name = Name::new(name).ok()?;
    Some(ResourceKey::new(Kind::from_typed(kind)?, name))
}
