//! Names the Kubernetes objects behind the resources of an explanation.

use bytes::Bytes;
use raftgate_api::Explanation;
use raftgate_model::managed::{ManagedBy, backend_policy};
use raftgate_model::step_verdict::StepResult::Refuses;
use raftgate_model::{Kind, Name, ResourceKey, State};

/// Adds the objects of the route that handles the request, and of its policies and backends.
pub(super) fn name(state: &State, report: &mut Explanation) {
    let spec = |kind: Kind, name: &str| -> Option<&Bytes> {
        let key = ResourceKey::new(kind, Name::new(name).ok()?);
        Some(&state.get(&key)?.spec)
    };
    let describe = |it: &ManagedBy| format!("{} {}/{}", it.kind, it.namespace, it.name);
    let outcome = report.outcome.as_ref();
    let route = outcome.and_then(|it| ManagedBy::of(spec(it.kind.parse().ok()?, &it.route)?));
    if let Some(outcome) = &mut report.outcome {
        outcome.managed_by = route.as_ref().map(describe);
    }
    for step in &mut report.policies {
        if let Some(spec) = spec(Kind::Policy, &step.policy) {
            step.managed_by = ManagedBy::of(spec).as_ref().map(describe);
        } else if let Some((namespace, name)) =
            route.as_ref().and_then(|it| object(it, &step.policy))
        {
            step.managed_by = Some(format!("RequestPolicy {namespace}/{name}"));
            step.verdict = Refuses.with("with 500").because(format!(
                "the object is missing or not valid; see `kubectl -n {namespace} describe \
                 requestpolicy {name}`"
            ));
        }
    }
    for backend in &mut report.backends {
        let service = spec(Kind::Service, &backend.target.service);
        let policy = service.and_then(|it| backend_policy(it));
        backend.target.backend_policy = policy.as_ref().map(describe);
    }
}

/// Returns the namespace and the name of the RequestPolicy that a managed route names as `policy`.
fn object<'a>(route: &ManagedBy, policy: &'a str) -> Option<(&'a str, &'a str)> {
    let rest = policy.strip_prefix(route.discovery.as_str())?;
    let (namespace, name) = rest.strip_prefix('_')?.split_once('_')?;
    // The names of objects have no underscore, so this one was shortened.
    (!name.contains('_')).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_policy_is_traced_to_its_object_only_if_its_name_shows_that() {
        let route = ManagedBy::new(&Name::new("k8s").unwrap(), "HTTPRoute", "shop", "app");
        assert_eq!(object(&route, "k8s_shop_staff"), Some(("shop", "staff")));
        for name in ["staff", "k8s2_shop_staff", "k8s_shop_long_0123456789abcdef"] {
            assert_eq!(object(&route, name), None);
        }
    }
}
