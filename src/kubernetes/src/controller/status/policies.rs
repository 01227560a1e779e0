//! The status of RequestPolicies, BackendPolicies and Consumers, and their marks on their targets.
//!
//! Each controller writes one entry for each target that it serves. `Ready` follows from the entries of
//! all controllers, so that they agree on it.

use itertools::Itertools as _;
use raftgate_checks::openings::shared_in_namespaces;
use raftgate_model::{Kind, Name};
use raftgate_table::IssuerProblem;
use serde_json::{Value, json};

use super::View;
use super::conditions::{Conditions, elements};
use super::routes::Entries;
use crate::controller::findings::{self, BLOCKED, OTHER_BLOCKED, SKIPPED};
use crate::server::{Id, Object, ObjectKind};
use crate::translation::{ANNOTATION, Checked, DETACHED, Fault, ObjectReport, Use, class_id};

const AFFECTED: &str = "raftgate.internal/PolicyAffected";
/// The reason of an object that has no effect on purpose.
const DISABLED: &str = "Disabled";

/// Returns the condition that lists the valid policies of a route or a Gateway, if it has any.
pub(super) fn affected(view: &View<'_>, target: &Id) -> Option<Fault> {
    let applies = |id: &&Id| {
        let report = view.translation.objects.get(*id);
        report.is_some_and(|it| {
            it.is_enabled
                && !view.translation.resources_of(id).is_empty()
                && !matches!(it.accepted, Some(Err(_)))
        })
    };
    let names = view
        .translation
        .policies_of(target)
        .into_iter()
        .filter(applies)
        .join(", ");
    (!names.is_empty()).then(|| Fault::new("PolicyAffected", names))
}

/// Lists the policies of a target, unless their change is not served yet.
pub(super) fn flag_affected(
    view: &View<'_>,
    target: &Id,
    pending: Option<&Fault>,
    conditions: &mut Conditions,
) {
    if pending.is_none() {
        conditions.flag(AFFECTED, affected(view, target).as_ref());
    }
}

/// Fails if a route or a Gateway has a policy that is not valid.
pub(super) fn check_valid(view: &View<'_>, target: &Id) -> Checked {
    view.translation
        .policies_of(target)
        .into_iter()
        .try_for_each(|id| {
            match view
                .translation
                .objects
                .get(id)
                .and_then(|it| it.accepted.as_ref())
            {
                Some(Err(_)) => Err(Fault::new(
                    "InvalidPolicy",
                    format!("{id} is not accepted, so its requests get 500; see its status"),
                )),
                _ => Ok(()),
            }
        })
}

/// Fails if a route's Gateway or Service has a policy that is missing or not valid.
pub(super) fn check_inherited(view: &View<'_>, route: &Id) -> Checked {
    let is_broken = |usage: &&Use| {
        let report = view.translation.objects.get(&usage.policy);
        match &usage.fault {
            Some(fault) => usage.is_named && fault.reason != DETACHED,
            None => report.is_some_and(|report| matches!(report.accepted, Some(Err(_)))),
        }
    };
    let broken = view.translation.inherited_by(route).find(is_broken);
    broken.map_or(Ok(()), |Use { policy, target, .. }| {
        Err(Fault::new(
            "InvalidPolicy",
            format!("{policy} of {target} is missing or not accepted, so the requests get 500"),
        ))
    })
}

fn reference(target: &Id, section: Option<&str>) -> Value {
    let mut reference =
        json!({"group": target.kind.group(), "kind": target.kind.to_string(), "name": target.name});
    if target.kind.is_namespaced() {
        reference["namespace"] = json!(target.namespace);
    }
    if let Some(section) = section {
        reference["sectionName"] = json!(section);
    }
    reference
}

/// Returns whether a target gets the policy, and whether it names it. Returns `None` if this controller
/// does not serve the target.
fn attachment(
    view: &View<'_>,
    policy: &Id,
    target: &Id,
    section: Option<&str>,
) -> Option<(Checked, bool)> {
    let settings = &view.translation.settings;
    if view.store.get(target).is_none() {
        let is_read = match target.kind {
            ObjectKind::Ingress => settings.ingress.is_some(),
            kind => kind == ObjectKind::Service || settings.has_gateways,
        };
        return is_read.then(|| {
            (
                Err(Fault::new(
                    "TargetNotFound",
                    format!("{target} does not exist"),
                )),
                true,
            )
        });
    }
    let covers = |it: &&Use| {
        it.target == *target && (it.section.is_none() || it.section.as_deref() == section)
    };
    let uses = Vec::from_iter(view.translation.uses_of(policy).filter(covers));
    let fault = uses
        .iter()
        .filter_map(|usage| usage.fault.clone())
        .find(|fault| fault.reason != DETACHED);
    (!uses.is_empty()).then(|| (fault.map_or(Ok(()), Err), uses.iter().any(|it| it.is_named)))
}

/// Returns the warning for a guard that its target does not name.
fn fails_open(view: &View<'_>, policy: &Id, target: &Id) -> Fault {
    let Id {
        kind,
        namespace,
        name,
    } = target;
    let kind = kind.to_string().to_lowercase();
    // The command replaces the annotation, so it must keep the policies that are named there.
    let annotation = view
        .store
        .get(target)
        .and_then(|it| it.metadata.annotations.get(ANNOTATION));
    let named = annotation
        .into_iter()
        .flat_map(|it| it.split(','))
        .map(str::trim);
    let is_plain = |it: &&str| {
        !it.is_empty()
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-./".contains(&it))
    };
    let names = named
        .filter(is_plain)
        .chain([policy.name.as_str()])
        .join(",");
    let command =
        format!("kubectl -n {namespace} annotate --overwrite {kind} {name} {ANNOTATION}={names}");
    Fault::new(
        "NotNamed",
        format!(
            "{target} would still be served if this policy were missing; name it with `{command}`"
        ),
    )
}

/// Returns the reason why an accepted object does not have its effect.
fn obstacle(view: &View<'_>, id: &Id, report: &ObjectReport) -> Checked {
    if !report.is_enabled {
        return Err(Fault::new(DISABLED, "the spec has `enabled: false`"));
    }
    if report.has_empty_addresses {
        return Err(Fault::new(
            "Ineffective",
            "`addresses` lists no network, so all clients pass; fill in `allow` or `deny`, or \
             remove it; if this is intended, add `intended: [any-address]` to the spec",
        ));
    }
    let mut faults = view
        .translation
        .uses_of(id)
        .filter_map(|usage| usage.fault.as_ref());
    if let Some(fault) = faults
        .find(|fault| report.is_guard && fault.reason == DETACHED)
        .or(view.finding(id, SKIPPED))
        .or(view.finding(id, BLOCKED))
        .or(report.missing_credential.as_ref())
    {
        return Err(fault.clone());
    }
    let settings = &view.translation.settings;
    let own = view.translation.resources_of(id);
    let is_own = |name: &Name| {
        own.iter()
            .any(|key| key.kind == Kind::Consumer && key.name == *name)
    };
    if id.kind == ObjectKind::Consumer
        && let Some((_, shared)) = shared_in_namespaces(view.state, view.table)
            .into_iter()
            .find(|(name, _)| is_own(name))
    {
        let message = findings::message(shared, view.state, &settings.discovery, &id.namespace);
        return Err(Fault::new("Conflicted", message));
    }
    match issuer_problem(view, id).zip(settings.policies.as_ref()) {
        Some((IssuerProblem::RefusedHost(host), grants)) => {
            let advice = grants
                .of(&settings.discovery, &id.namespace)
                .lacks_host(host);
            Err(Fault::new(
                "NotPermitted",
                format!("the issuer uses {host}, so {advice}"),
            ))
        }
        Some((IssuerProblem::NoKeys(reason), _)) => Err(Fault::new(
            "IssuerUnavailable",
            format!("the issuer's keys cannot be fetched, so none of its users passes: {reason}"),
        )),
        _ => Ok(()),
    }
}

fn issuer_problem<'a>(view: &'a View<'_>, id: &Id) -> Option<&'a IssuerProblem> {
    let own = view.translation.resources_of(id);
    let mut policies = own.iter().filter(|key| key.kind == Kind::Policy);
    policies.find_map(|key| view.served.issuers.get(&key.name))
}

/// Returns the status of an object, or `None` while it is being checked.
pub(super) fn status(
    view: &View<'_>,
    object: &Object,
    stored: &Value,
    pending: Option<&Fault>,
) -> Option<Value> {
    let (id, translation) = (&object.id, view.translation);
    let report = translation.objects.get(id)?;
    let accepted = report.accepted.as_ref()?;
    // A disabled object counts as ready, but only once the proxies know of that.
    let obstacle = if report.is_enabled || pending.is_none() {
        obstacle(view, id, report)
    } else {
        Ok(())
    };
    let fetching = Fault::new("Pending", "the issuer's keys are being fetched");
    let is_fetching = issuer_problem(view, id) == Some(&IssuerProblem::Pending);
    let pending = pending.or(is_fetching.then_some(&fetching));
    let targets = object.targets();
    let is_unused = id.kind == ObjectKind::RequestPolicy
        && targets.is_empty()
        && translation.uses_of(id).next().is_none();
    let remark = is_unused.then_some("no object names this policy, and it has no `targetRefs`");
    let remark = remark.or(view
        .finding(id, OTHER_BLOCKED)
        .map(|fault| fault.message.as_str()));
    let opening = view.findings.openings.get(id);
    let opening = opening.filter(|_| id.kind == ObjectKind::RequestPolicy);
    let remarks = opening
        .map(|fault| fault.message.as_str())
        .into_iter()
        .chain(remark);
    let mut entries = Entries::of_ancestors(view, stored);
    let mut add = |reference: Value, attached: Checked, fails_closed: Checked| {
        entries.add(reference, report.generation, |conditions| {
            let result = accepted
                .clone()
                .and_then(|warnings| attached.map(|()| warnings));
            match &result {
                Ok(warnings) => {
                    let warnings = warnings.iter().map(String::as_str);
                    let message = warnings.chain(remarks.clone()).join("; ");
                    conditions.set("Accepted", "True", "Accepted", &message);
                }
                Err(fault) => conditions.check("Accepted", &Err(fault.clone())),
            }
            match (result.and(obstacle.clone()), pending) {
                (Ok(()), Some(pending)) => {
                    conditions.set("Programmed", "Unknown", pending.reason, &pending.message)
                }
                (programmed, _) => conditions.check("Programmed", &programmed),
            }
            conditions.warn("FailsClosed", &fails_closed);
        });
    };
    for (target, section) in &targets {
        if let Some((attached, is_named)) = attachment(view, id, target, section.as_deref()) {
            let warning = (report.is_guard && !is_named).then(|| fails_open(view, id, target));
            add(
                reference(target, section.as_deref()),
                attached,
                warning.map_or(Ok(()), Err),
            );
        }
    }
    let class = translation.gateways.classes.keys().next().cloned();
    let class = class.or_else(|| translation.settings.ingress.as_deref().map(class_id));
    if let Some(class) = class.filter(|_| targets.is_empty() || accepted.is_err()) {
        add(reference(&class, None), Ok(()), Ok(()));
    }
    let ancestors = entries
        .finish()
        .unwrap_or_else(|| elements(&stored["ancestors"]).to_vec());
    let mut conditions = Conditions::new(stored, report.generation);
    summarise(&ancestors, &targets, report.generation, &mut conditions);
    // Helm and Flux stop waiting for a stalled object. A missing target or Secret may still arrive.
    let invalid = accepted
        .as_ref()
        .err()
        .filter(|fault| fault.reason == "Invalid");
    conditions.flag("Stalled", invalid);
    let shown = targets
        .iter()
        .map(|(target, _)| format!("{}/{}", target.kind, target.name));
    Some(
        json!({"observedGeneration": report.generation, "ancestors": ancestors,
            "conditions": conditions.finish(), "targets": shown.unique().join(",")}),
    )
}

/// Sets `Ready`, which needs every entry to be programmed, and an entry for every target.
fn summarise(
    ancestors: &[Value],
    targets: &[(Id, Option<String>)],
    generation: u64,
    conditions: &mut Conditions,
) {
    let programmed = ancestors.iter().filter_map(|entry| {
        let condition = elements(&entry["conditions"])
            .iter()
            .find(|it| it["type"] == "Programmed")?;
        Some((entry, condition))
    });
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let unmet = programmed
        .clone()
        .filter(|(_, it)| it["status"] != "True" && it["observedGeneration"] == generation);
    let is_unserved = |(target, section): &&(Id, Option<String>)| {
        let own = reference(target, section.as_deref());
        ancestors.iter().all(|entry| entry["ancestorRef"] != own)
    };
    if let Some((_, first)) = unmet.min_by_key(|(_, condition)| {
        (
            condition["reason"] == DISABLED,
            condition["status"] != "False",
        )
    }) {
        let status = if first["reason"] == DISABLED {
            "True".to_owned()
        } else {
            text(&first["status"])
        };
        conditions.set(
            "Ready",
            &status,
            &text(&first["reason"]),
            &text(&first["message"]),
        );
    } else if let Some((target, _)) = targets.iter().find(is_unserved) {
        conditions.set(
            "Ready",
            "False",
            "TargetNotServed",
            &format!("no route of raftgate applies the policy to {target}"),
        );
    } else if let Some((entry, _)) = programmed
        .clone()
        .find(|(_, it)| it["observedGeneration"] != generation)
    {
        let message = format!(
            "{} has not read this version; if it is gone, remove its entry from the status",
            text(&entry["controllerName"])
        );
        conditions.set("Ready", "Unknown", "Pending", &message);
    } else if ancestors.is_empty() {
        conditions.set(
            "Ready",
            "False",
            "NoClass",
            "raftgate has neither a GatewayClass nor an IngressClass",
        );
    } else {
        let all = ancestors.iter().flat_map(|it| elements(&it["conditions"]));
        let warnings = all
            .filter(|it| it["type"] == "Accepted")
            .map(|it| text(&it["message"]));
        let message = warnings.filter(|it| !it.is_empty()).unique().join("; ");
        conditions.set("Ready", "True", "Ready", &message);
    }
}
