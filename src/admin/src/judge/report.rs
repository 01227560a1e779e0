//! Describes harm in notices and events.

use itertools::Itertools as _;
use raftgate_checks::judge::harm::Harm;
use raftgate_checks::judge::suspect::{is_managed, undo_risk};
use raftgate_checks::{Cause, Finding, codes};
use raftgate_model::access::Role;
use raftgate_model::trial::{Class, Sender, Symptom};
use raftgate_model::{Kind, Revision, State};
use raftgate_table::samples::Way;

use crate::access::Principal;
use crate::impact::wording::{named, percent};
use crate::protocol::render::time;

/// The number of effects that a notice or a verdict describes.
pub(super) const EFFECTS_MAX: usize = 4;

pub(super) fn sees(way: &Way, client: &Principal) -> bool {
    client.scope.is_none() || way.route.as_ref().is_some_and(|route| client.sees(route))
}

pub(super) fn is_visible(harm: &Harm, client: &Principal) -> bool {
    sees(&harm.former_way, client) || sees(&harm.way, client) || is_caused_by_own(harm, client)
}

fn is_caused_by_own(harm: &Harm, client: &Principal) -> bool {
    harm.is_blamed
        && (client.scope.is_none() || harm.causes.iter().any(|key| client.sees(key.name.as_str())))
}

/// Returns a phrase such as `get 403 from Policy office`.
fn effect(harm: &Harm, client: &Principal) -> String {
    let name = |kind, name: &Option<String>| name.as_ref().map(|name| named(kind, name, client));
    let [route, former] = [&harm.way, &harm.former_way].map(|way| name(Kind::Route, &way.route));
    let service = name(Kind::Service, &harm.way.service);
    let is_status = matches!(harm.symptom, Symptom::Status(_));
    let is_closed = is_status && harm.cohort.0.has_connections();
    let effect = if is_closed {
        "are closed".to_owned()
    } else {
        harm.symptom.describe(&harm.example)
    };
    let origin = match (harm.symptom, harm.example.sender) {
        (Symptom::Moved, _) => {
            return format!(
                "go to {} instead of {}",
                route.unwrap_or_default(),
                former.unwrap_or_default()
            );
        }
        (Symptom::Unconnected | Symptom::Unshared | Symptom::Broken | Symptom::Retried, _) => None,
        (_, Sender::Policy) => name(Kind::Policy, &harm.way.policy)
            .map(|policy| format!(" {} {policy}", if is_closed { "by" } else { "from" })),
        (_, Sender::Backend) => service.map(|service| format!(" from {service}")),
        _ if route.is_none() && harm.example.response.0 == 404 => {
            Some(", because no route matches any more".to_owned())
        }
        _ if harm.example.response.0 >= 500 && service.is_some() => {
            service.map(|service| format!(" because of {service}"))
        }
        _ => (!is_closed).then(|| " from the gateway".to_owned()),
    };
    effect + &origin.unwrap_or_default()
}

/// Describes the harm by its host, without a path.
pub(super) fn summary(harm: &Harm, client: &Principal) -> String {
    format!(
        "{} of the {} {}",
        percent(harm.recent.value()),
        harm.cohort.0.audience(),
        effect(harm, client)
    )
}

/// Describes the harm by its worst cohort, if the client may see that.
pub(super) fn detail(harm: &Harm, client: &Principal) -> String {
    let (cohort, [before, after]) = &harm.cohort;
    let owner = if harm.former_way.route.is_some() {
        &harm.former_way
    } else {
        &harm.way
    };
    if !matches!(client.role, Role::Editor | Role::Admin) || !sees(owner, client) {
        return summary(harm, client);
    }
    let earlier = if before.all > 0.0 {
        format!("{:.0}% before; ", 100.0 * before.value())
    } else {
        String::new()
    };
    format!(
        "{} of {cohort} now {} ({earlier}{} sampled)",
        percent(after.value()),
        effect(harm, client),
        after.all
    )
}

/// Returns the revision that the client could undo, and the sentences that it should know first.
pub(crate) fn advice(harm: &Harm, state: &State, client: &Principal) -> (Option<Revision>, String) {
    if !is_caused_by_own(harm, client) {
        return (None, "The change is outside your scope. ".to_owned());
    }
    if state.history_at(harm.revision).is_some_and(is_managed) {
        let objects = if harm.objects.is_empty() || client.scope.is_some() {
            "an object".to_owned()
        } else {
            harm.objects.iter().join(", ")
        };
        return (
            None,
            format!("The change came from {objects}; correct it there.  "),
        );
    }
    let risk = risk(state, harm.revision, client).map(|risk| format!("An undo would {risk}. "));
    (Some(harm.revision), risk.unwrap_or_default())
}

fn risk(state: &State, revision: Revision, client: &Principal) -> Option<String> {
    undo_risk(state, revision)
        .map(|(phrase, key)| format!("{phrase} {}", named(key.kind, key.name.as_str(), client)))
}

/// Returns one notice for each revision that harms requests which the client may see.
pub(crate) fn notices(harms: &[Harm], state: &State, client: &Principal) -> Vec<Finding> {
    let reported = harms
        .iter()
        .filter(|harm| harm.is_reported() && is_visible(harm, client));
    let (blamed, others): (Vec<&Harm>, Vec<&Harm>) = reported.partition(|harm| harm.is_blamed);
    let of_revisions = blamed
        .chunk_by(|one, other| one.revision == other.revision)
        .map(|harms| {
            let revision = harms[0].revision;
            let further = harms
                .iter()
                .take(EFFECTS_MAX)
                .skip(1)
                .map(|harm| format!("Also, {}. ", summary(harm, client)))
                .join("");
            let (undone, advice) = advice(harms[0], state, client);
            let is_own = is_caused_by_own(harms[0], client);
            let hint = if is_own {
                format!("If this is intended, run `raftgate dismiss {revision}`.")
            } else {
                "Ask its author.".to_owned()
            };

            Finding {
                nodes: harms
                    .iter()
                    .flat_map(|harm| harm.nodes.clone())
                    .sorted()
                    .dedup()
                    .collect(),
                since: state.history_at(revision).map(|entry| time(entry.at)),
                revision: undone,
                dismissal: (is_own && undone.is_none()).then_some(revision),
                causes: causes(harms),
                ..codes::change_harmful(
                    revision,
                    summary(harms[0], client),
                    format!("{further}{advice}{hint}"),
                )
            }
        });
    let unexplained = others.iter().map(|harm| Finding {
        nodes: harm.nodes.clone(),
        ..other_cause(harm, client).map_or_else(
            || codes::harm_unexplained(summary(harm, client)),
            |cause| codes::harm_of_endpoints(summary(harm, client), cause),
        )
    });
    of_revisions.chain(unexplained).collect()
}

/// Returns the cause that the harms share with a failing route, unless that would hide another symptom.
fn causes(harms: &[&Harm]) -> Vec<Cause> {
    let are_failures = harms
        .iter()
        .all(|harm| harm.symptom == Symptom::Status(Class::ServerError));
    Vec::from_iter(
        harms
            .first()
            .filter(|_| are_failures)
            .map(|harm| Cause::Revision(harm.revision)),
    )
}

/// Names the change of endpoints that has preceded a harm, as in `Service a gained 10.0.0.1:80`.
pub(crate) fn other_cause(harm: &Harm, client: &Principal) -> Option<String> {
    let (service, change) = harm.endpoints.as_ref()?;
    let change = if client.sees(service) {
        change
    } else {
        "changed its endpoints"
    };
    Some(format!(
        "{} {change}",
        named(Kind::Service, service, client)
    ))
}
