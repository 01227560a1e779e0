//! Tests the property that a namespace's identities count only where they are confined to.
//!
//! Two namespaces and the administrator each have a consumer in the group `staff`, and an issuer with
//! the same name. Each seed chooses their keys, the owner of a route, and the policies on it.

use fastrand::Rng;

use super::tokens::{ISSUER, Signer, with};
use super::*;
use crate::IssuerProblem;

/// The administrator has no namespace.
const OWNERS: [&str; 3] = ["", "a", "b"];

fn name_of(owner: &str, name: &str) -> String {
    match owner {
        "" => name.to_owned(),
        _ => format!("k8s_{owner}_{name}"),
    }
}

fn resource(kind: Kind, owner: &str, name: &str, mut spec: Value) -> (Kind, String, Value) {
    if !owner.is_empty() {
        let object = match kind {
            Kind::Policy => "RequestPolicy",
            Kind::Route => "HTTPRoute",
            _ => "Consumer",
        };
        spec["managedBy"] =
            json!({"discovery": "k8s", "kind": object, "namespace": owner, "name": name});
    }
    (kind, name_of(owner, name), spec)
}

/// Returns an owner's consumer, and its policies `login` and `staff`.
fn resources(owner: &str, key: &str, signer: &Signer) -> [(Kind, String, Value); 3] {
    let key = json!({"hash": hex::encode(Sha256::digest(key)), "secretDigest": "d"});
    let consumer = json!({"groups": ["staff"], "apiKeys": [{"name": "ci", "key": key}]});
    let issuer = json!({"issuer": ISSUER, "audiences": ["orders"], "keys": {"keys": [signer.jwk()]},
        "groupsClaim": "groups"});
    let policy = |name, spec| resource(Kind::Policy, owner, name, spec);
    [
        resource(Kind::Consumer, owner, "acme", consumer),
        policy(
            "login",
            json!({"authentication": {"apiKey": {}, "jwt": [issuer]}}),
        ),
        policy(
            "staff",
            json!({"access": {"allow": [{"groups": ["staff"]}]}}),
        ),
    ]
}

#[tokio::test]
async fn a_namespaces_callers_pass_only_its_own_policies_and_those_of_its_routes() {
    let signers = [Signer::new("k"), Signer::new("k")];
    let keys = [KEY.to_owned(), KEY.to_lowercase()];
    let tokens = signers
        .each_ref()
        .map(|it| format!("Bearer {}", it.token(&with("groups", json!(["staff"])))));
    let mut outcomes = std::collections::BTreeSet::new();
    for seed in 0..400 {
        let mut random = Rng::with_seed(seed);
        // Two of the three owners always have equal credentials.
        let credentials = OWNERS.map(|_| random.usize(..2));
        let [route, access] = [(); 2].map(|()| random.usize(..3));
        let logins = random.choose_multiple(0..3, 1 + seed as usize % 2);
        let mut policies = Vec::from_iter(logins.iter().map(|it| name_of(OWNERS[*it], "login")));
        policies.push(name_of(OWNERS[access], "staff"));
        random.shuffle(&mut policies);
        let owned = OWNERS
            .iter()
            .zip(credentials)
            .flat_map(|(owner, it)| resources(owner, &keys[it], &signers[it]));
        let spec = json!({"policies": policies});
        let table = snapshot_of(owned.chain([resource(Kind::Route, OWNERS[route], "r", spec)]));
        assert_eq!(table.not_compiled().collect::<Vec<_>>(), []);

        let sent = random.usize(..2);
        let header = match random.bool() {
            true => ("x-api-key", keys[sent].as_str()),
            false => ("authorization", tokens[sent].as_str()),
        };
        let is_known = logins.iter().all(|it| credentials[*it] == sent);
        let counts =
            |login: &usize| *login == 0 || *login == access || (access != 0 && access == route);
        let expected = is_known && logins.iter().any(counts);
        let (decided, steps) = ask(&table, Method::GET, (vec![header], None, None)).await;
        assert_eq!(
            decided.is_ok(),
            expected,
            "seed {seed}: {policies:?} on a route of {:?}: {steps:?}",
            OWNERS[route]
        );
        outcomes.insert((is_known, expected));
    }
    assert_eq!(outcomes.len(), 3, "{outcomes:?}");
}

#[test]
fn a_policy_has_a_problem_until_its_issuer_has_given_keys() {
    let issuer = json!({"issuer": ISSUER, "audiences": ["orders"]});
    let spec = json!({"authentication": {"jwt": [issuer], "allowedHosts": ["*"]}});
    let table = snapshot_of([resource(Kind::Policy, "a", "login", spec)].into_iter());
    let (source, ..) = table.limited_issuers().next().unwrap();
    let live = crate::Live::default();
    let results = live.issuer_results();
    let problem = || results.by_policy(&table).into_values().next();
    assert_eq!(problem(), Some(IssuerProblem::Pending));
    for noted in [Some(IssuerProblem::NoKeys("refused".to_owned())), None] {
        results.note(source, noted.clone());
        assert_eq!(problem(), noted);
    }
    results.retain(|_| false);
    assert_eq!(problem(), Some(IssuerProblem::Pending));
}
