//! Tests that incremental updates produce the same table as a rebuild.

use std::sync::Arc;

use fastrand::Rng;
use raftgate_model::{Kind, Operation, ResourceKey, Revision, State};
use serde_json::{Value, json};

use super::documents::{apply, call, get, grpc, name, put, put_bytes, service, to};
use super::seeds::seeds;
use crate::Snapshot;

pub(super) fn random_operation(rng: &mut Rng, state: &State) -> Operation {
    let names = ["a", "b", "c", "d", "e"];
    let resource = names[rng.usize(..names.len())];
    let kind = [
        Kind::Route,
        Kind::Route,
        Kind::GrpcRoute,
        Kind::GrpcRoute,
        Kind::Service,
        Kind::Unknown(99),
    ][rng.usize(..6)];
    let key = ResourceKey::new(kind, name(resource));
    if rng.u8(..3) == 0 && state.get(&key).is_some() {
        return Operation::Delete { key };
    }
    let path = ["/", "/a", "/a/b", "/{x}", "/a/{y}", "/a/{*z}"][rng.usize(..6)];
    let path_type = if path.contains('{') {
        "PathTemplate"
    } else {
        ["Exact", "PathPrefix"][rng.usize(..2)]
    };
    let mut spec = match kind {
        Kind::Service => service("127.0.0.1:1"),
        Kind::GrpcRoute => call("a", ["a", "b"][rng.usize(..2)], ["b", "c"][rng.usize(..2)]),
        _ => to("a", path_type, path),
    };
    let is_route = matches!(kind, Kind::Route | Kind::GrpcRoute);
    match rng.u8(..8) {
        0 => spec["ofALaterVersion"] = json!(true),
        1 if is_route => spec["rules"][0]["matches"][0]["ofALaterVersion"] = json!(true),
        2..=5 if is_route => {
            let lists = [
                json!(["a.com", "*.b.com"]),
                json!(["*.b.com"]),
                json!(["a.com"]),
                json!(["h", "x.b.com"]),
            ];
            spec["hostnames"] = lists[rng.usize(..4)].clone();
        }
        6 => return put_bytes(kind, resource, b"{"),
        _ => {}
    }
    if is_route && rng.u8(..3) == 0 {
        let lists = [
            json!(["default"]),
            json!(["default", "other"]),
            json!(["other"]),
            json!(["third", "other", "default"]),
        ];
        spec["listeners"] = lists[rng.usize(..4)].clone();
    }
    put(kind, resource, &spec)
}

/// A route whose patterns do not change is replaced in place, in every kind of bucket and shard.
#[test]
fn a_route_that_only_changes_its_backend_is_replaced_in_place() {
    let variant = |backend: &str, path_type: &str, index: usize| {
        let mut route = to(backend, path_type, "/same/{id}");
        route["rules"][0]["matches"][0]["headers"] =
            json!([{"name": "x", "value": index.to_string()}]);
        route
    };
    let documents = |backend: &str| -> Vec<(String, Value)> {
        let single = [
            ("Exact", "/a"),
            ("PathPrefix", "/a"),
            ("PathTemplate", "/one/{id}"),
            ("RegularExpression", "/a/.*"),
        ];
        let several = [
            "/many/{id}",
            "/many/{id}/x",
            "/many/x/{*rest}",
            "/many/{a}/{b}",
        ]
        .map(|path| ("PathTemplate", path));
        let alone = single
            .into_iter()
            .chain(several)
            .map(|(path_type, path)| to(backend, path_type, path));
        // Two routes with the same pattern are stored in a list, whereas forty are stored in a set.
        let few = (0..2).map(|index| variant(backend, "PathTemplate", index));
        let many = (0..40).map(|index| variant(backend, "Exact", index));
        alone
            .chain(few)
            .chain(many)
            .enumerate()
            .map(|(index, document)| (format!("r{index}"), document))
            .collect()
    };
    let put_all = |state: &mut State, backend: &str| {
        let documents = documents(backend);
        apply(
            state,
            documents
                .iter()
                .map(|(name, document)| put(Kind::Route, name, document))
                .collect(),
        );
    };
    let mut state = State::default();
    put_all(&mut state, "old");
    let before = (state.clone(), Snapshot::build(&state));
    put_all(&mut state, "new");
    let after = before.1.updated(&before.0, &state);
    assert_eq!(after.counts().routes, documents("new").len());
    for (state, snapshot) in [(before.0, before.1), (state, after)] {
        // The check compares the rules in the index with the documents.
        assert_eq!(snapshot.check(&state, None, usize::MAX), Ok(None));
    }
}

/// Uses so many routes that compilation runs on all cores, and that changing half of the routes
/// triggers a full rebuild.
#[test]
fn a_table_is_rebuilt_if_most_routes_change() {
    let document = |backend: &str, index: usize| to(backend, "PathPrefix", &format!("/r{index}"));
    let puts = |backend: &str, indices: std::ops::Range<usize>| -> Vec<Operation> {
        indices
            .map(|index| put(Kind::Route, &format!("r{index}"), &document(backend, index)))
            .collect()
    };
    let mut state = State::default();
    let mut snapshot = Snapshot::empty();
    let mut change = |operations: Vec<Operation>| {
        let before = state.clone();
        apply(&mut state, operations);
        snapshot = snapshot.updated(&before, &state);
        assert_eq!(snapshot.check(&state, None, usize::MAX), Ok(None));
        assert_eq!(
            (snapshot.revision, snapshot.counts().routes),
            (state.revision(), state.len())
        );
    };
    change(puts("one", 0..2_500));
    change(puts("two", 100..1_900));
    change(puts("three", 1_000..1_002));
    change(
        (0..2_400)
            .map(|index| Operation::Delete {
                key: ResourceKey::new(Kind::Route, name(&format!("r{index}"))),
            })
            .collect(),
    );
}

#[test]
fn an_incremental_snapshot_equals_a_rebuilt_one() {
    let mut waited = 0;
    for seed in seeds(15) {
        let mut rng = Rng::with_seed(seed);
        let mut state = State::default();
        let mut snapshot = Arc::new(Snapshot::empty());
        for _ in 0..40 {
            let before = state.clone();
            for _ in 0..rng.usize(1..4) {
                let operation = match random_operation(&mut rng, &state) {
                    Operation::Put { key, spec } if rng.u8(..5) == 0 => Operation::Restore {
                        key,
                        spec,
                        created_revision: Revision(rng.u64(1..=state.revision().next().0)),
                    },
                    operation => operation,
                };
                apply(&mut state, vec![operation]);
            }
            snapshot = Arc::new(snapshot.updated(&before, &state));
            let scratch = Arc::new(Snapshot::build(&state));
            assert_eq!(
                (snapshot.identity(), snapshot.counts()),
                (scratch.identity(), scratch.counts()),
                "seed {seed}"
            );
            assert!(
                snapshot.not_compiled().eq(scratch.not_compiled()),
                "seed {seed}"
            );
            assert!(snapshot.waiting().eq(scratch.waiting()), "seed {seed}");
            waited += snapshot.waiting().count();
            for host in ["a.com", "x.b.com", "h"] {
                for path in ["/", "/a", "/a/b", "/c", "/a/b/c", "/a/c/"] {
                    for request in [get(host, path), grpc(host, path)] {
                        let found = snapshot.explain(&request.view());
                        let expected = scratch.explain(&request.view());
                        assert_eq!(found, expected, "seed {seed}");
                    }
                }
            }
        }
    }
    let count = seeds(15).count();
    assert!(
        count < 15 || waited > 17 * count,
        "only {waited} routes waited for others"
    );
}
