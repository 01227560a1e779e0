//! The calls of `raftgate lint` and `raftgate compare`.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::Request;
use itertools::Itertools as _;
use percent_encoding::percent_decode_str;
use raftgate_api as api;
use raftgate_checks::Site;
use raftgate_checks::advice::Dismissed;
use raftgate_checks::witness::{self, openings};
use raftgate_checks::{Class, Fact, codes};
use raftgate_model::State;
use raftgate_model::spec::Subject;
use raftgate_model::{Kind, Name, ResourceKey, Stored as _};
use raftgate_table::Snapshot;

use crate::Shared;
use crate::impact::guards::listeners;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{current_state, table_of};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::protocol::target::Segments;
use crate::write::proposal::write_status;

/// Returns the table of `state`, or an older one if this node does not compile it in time.
async fn newest_table(shared: &Shared, call: &Call, state: &State) -> Arc<Snapshot> {
    let live = &shared.admin.live;
    if live.is_frozen() {
        return live.load();
    }
    table_of(shared, call, state)
        .await
        .unwrap_or_else(|_| live.load())
}

/// `GET /v1/advice`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let state = call.read(&shared).await?;
    let table = newest_table(&shared, &call, &state).await;
    offload(usize::MAX, move || {
        let client = &call.principal;
        let mut all = Site::new(&state, &table, &shared.admin.http_listeners()).lint();
        all.extend(
            (table.revision < state.revision()).then(|| codes::advice_outdated(table.revision)),
        );
        let own = all
            .iter()
            .filter(|finding| client.sees_resource(finding.resource.as_deref()));
        let advice = api::AllAdvice::of(own.map(|finding| client.render(finding)).collect());
        Ok(ok_at(state.revision(), &advice))
    })
    .await
}

/// `GET /v1/exposure`
pub(crate) async fn exposure(Admitted(shared, call): Admitted) -> Reply {
    let table = shared.admin.live.load();
    offload(usize::MAX, move || {
        let (found, incomplete) = openings(&table, &listeners(&shared));
        let own = found
            .into_iter()
            .filter(|((route, ..), _)| call.principal.sees(route.name.as_str()));
        let items = own.map(|((route, rule, service), example)| api::OpenRule {
            kind: route.kind.to_string(),
            name: route.name.to_string(),
            rule,
            service: service.to_string(),
            example,
        });
        Ok(ok_at(
            table.revision,
            &api::Exposure {
                items: items.collect(),
                incomplete,
            },
        ))
    })
    .await
}

/// `GET /v1/probes`
pub(crate) async fn probes(Admitted(shared, call): Admitted) -> Reply {
    let table = shared.admin.live.load();
    offload(usize::MAX, move || {
        let (found, incomplete) =
            witness::probes(&table, |route| call.principal.sees(route.as_str()));
        let (unsendable, found): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|witness| witness.headers.keys().any(Subject::is_computed));
        let items = found.into_iter().map(|witness| {
            let query = witness.query.unwrap_or_default();
            let pairs = raftgate_model::query::pairs(&query);
            let headers = witness.headers.iter().map(|(name, value)| {
                (
                    name.to_string(),
                    String::from_utf8_lossy(value.as_bytes()).into_owned(),
                )
            });
            // nginx compares the names of parameters without decoding them.
            let unreserved = [("%2D", "-"), ("%2E", "."), ("%5F", "_")];
            api::Probe {
                method: witness.method.to_string(),
                host: witness.host,
                path: witness.path,
                parameters: pairs
                    .map(|(name, _)| percent_decode_str(name).decode_utf8_lossy().into_owned())
                    .collect(),
                query: unreserved
                    .iter()
                    .fold(query, |text, (escape, plain)| text.replace(escape, plain)),
                headers: headers.collect(),
            }
        });
        Ok(ok_at(
            table.revision,
            &api::Probes {
                items: items.collect(),
                incomplete,
                omitted: unsendable.len(),
            },
        ))
    })
    .await
}

/// `GET /v1/services/{name}/users`
pub(crate) async fn users(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
) -> Reply {
    call.principal.check_name(Kind::Service, &name)?;
    let table = shared.admin.live.load();
    offload(usize::MAX, move || {
        let service = BTreeSet::from_iter(key_of(Kind::Service.as_str(), &name));
        let users = table
            .users_of(&service, |_| false)
            .into_values()
            .flat_map(|users| users.named);
        let items = users
            .map(|user| call.principal.tell(&Fact::from(&user)))
            .collect();
        Ok(ok_at(table.revision, &api::Users { items }))
    })
    .await
}

fn key_of(kind: &str, name: &str) -> Option<ResourceKey> {
    Some(ResourceKey::new(kind.parse().ok()?, Name::new(name).ok()?))
}

/// `POST /v1/advice/dismissals`
pub(crate) async fn dismiss(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::AdviceDismissal = read(&shared, &call, request).await?;
    let not_found = || {
        Problem::not_found(format!(
            "{} {:?} does not exist; see `raftgate lint`",
            body.kind, body.name
        ))
    };
    let key = key_of(&body.kind, &body.name).ok_or_else(not_found)?;
    call.principal.check_name(key.kind, &body.name)?;
    let rules = codes::ALL
        .iter()
        .filter(|code| matches!(code.class, Class::Advice | Class::Hint));
    let Some(code) = rules.clone().find(|code| code.name() == body.rule) else {
        let valid = rules.map(|code| code.name()).join(", ");
        return Err(Problem::invalid_at(
            "/rule".to_owned(),
            format!("valid values are {valid}"),
        ));
    };
    let state = current_state(&shared, &call).await?;
    let created_revision = state.get(&key).ok_or_else(not_found)?.created_revision;
    let table = newest_table(&shared, &call, &state).await;
    let site = (state.clone(), key.clone(), shared.admin.http_listeners());
    let advice = offload(usize::MAX, move || {
        let (state, key, listeners) = site;
        Ok(Site::new(&state, &table, &listeners).advise(&key))
    });
    if advice.await?.iter().all(|finding| finding.code != code) {
        return Err(Problem::not_found(format!(
            "{key} has no advice {}; see `raftgate lint`",
            body.rule
        )));
    }
    call.trail.resource(key.kind, &body.name);
    let resource = |id: &str| {
        let (_, kind, name) = id.split('/').collect_tuple()?;
        state.get(&key_of(kind, name)?)
    };
    let outdated = Dismissed::all(state.status())
        .filter(|(id, _)| resource(id).is_none())
        .map(|(id, _)| Dismissed::remove(id));
    let documents = outdated
        .chain([Dismissed { created_revision }.put(&Dismissed::id(code, &key))])
        .collect();
    Ok(ok_at(write_status(&shared, &call, documents).await?, &body))
}
