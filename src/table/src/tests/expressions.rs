//! Tests the lookup among many expressions with the same start.

use std::ops::ControlFlow;

use raftgate_model::spec::Pattern;
use raftgate_model::{Kind, State};

use super::documents::{apply, put, to};
use crate::Snapshot;

fn matches(table: &Snapshot, path: &str) -> Vec<String> {
    let mut routes = Vec::new();
    let _ = table.index.walk::<()>("a", path, &mut |candidate| {
        routes.push(candidate.rule.route.to_string());
        ControlFlow::Continue(())
    });
    routes
}

#[test]
fn fragments_are_the_texts_that_every_match_contains() {
    for (text, expected) in [
        ("/api/v[0-9]+/(Users)/[0-9]+(/items)?", "/api/v /users/"),
        ("(?i)/Shop(/|$)(.*)", "/shop"),
        ("(ab|cd)?.*", ""),
    ] {
        assert_eq!(
            Pattern::new(text).unwrap().fragments().join(&b' '),
            expected.as_bytes()
        );
    }
}

#[test]
fn a_prepared_index_finds_the_same_candidates_in_the_same_order_after_each_change() {
    let mut random = fastrand::Rng::with_seed(1);
    let pieces = [
        "a", "ab", "B", "(?i:ab)", "(b)", "[ab]", "(a|bb)", "a?", "b+", "(ab)*", ".*", "[^/]/",
        "[aA]",
    ];
    let mut state = State::default();
    let mut table = Snapshot::empty();
    let mut found = 0;
    for _ in 0..20 {
        let routes = (0..15).map(|_| {
            let text =
                String::from_iter((0..random.usize(1..5)).map(|_| random.choice(pieces).unwrap()));
            put(
                Kind::Route,
                &format!("r{}", random.u8(..120)),
                &to("s", "RegularExpression", &format!("/.{text}")),
            )
        });
        let before = state.clone();
        let routes = Vec::from_iter(routes);
        routes
            .into_iter()
            .for_each(|route| apply(&mut state, vec![route]));
        table = table.updated(&before, &state);
        let unprepared = Snapshot::build(&state);
        for is_prepared in [false, true] {
            if is_prepared {
                table.index.prepare();
            }
            for _ in 0..100 {
                let rest = String::from_iter(
                    (0..random.usize(..6)).map(|_| random.choice(['a', 'b', 'A', 'B']).unwrap()),
                );
                let path = format!("/x{rest}");
                let expected = matches(&unprepared, &path);
                assert_eq!(matches(&table, &path), expected, "{path}");
                found += expected.len();
            }
        }
    }
    assert!(found > 4_000, "{found}");
    let tried = |bucket: &crate::index::bucket::Bucket| bucket.sift("/xc").count();
    assert!(2 * table.index.expressions.values().map(tried).sum::<usize>() < table.counts().routes);
}
