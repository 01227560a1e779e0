//! Tests for feature levels and unknown resource kinds.

use super::*;

/// A node that does not recognise a kind must have the same digest and resource order as a node
/// that does.
#[test]
fn an_unknown_kind_does_not_change_the_digest() {
    let state_with = |kind: Kind| {
        let mut state = State::default();
        let put_of = |kind: Kind, name: &str| Operation::Put {
            key: ResourceKey::new(kind, Name::new(name).expect("a good name")),
            spec: Bytes::from_static(b"{}"),
        };
        let others =
            [Kind::Route, Kind::Service, Kind::Unknown(99)].map(|other| put_of(other, "a"));
        state.apply(&change(
            0,
            others
                .into_iter()
                .chain([put_of(kind, "b"), put_of(kind, "c")])
                .collect(),
        ));
        let deleted = Operation::Delete {
            key: ResourceKey::new(kind, Name::new("c").expect("a good name")),
        };
        state.apply(&change(1, vec![deleted]));
        state
    };
    for (kind, code) in [(Kind::GrpcRoute, 3), (Kind::Certificate, 4)] {
        let new = state_with(kind);
        let old = state_with(Kind::Unknown(code));
        assert_eq!(
            (new.digest(), new.state_digest(), new.len()),
            (old.digest(), old.state_digest(), 4)
        );
        let codes = |state: &State| {
            state
                .resources()
                .map(|resource| u16::from(resource.key.kind))
                .collect::<Vec<_>>()
        };
        assert_eq!(codes(&new), codes(&old));
        assert_eq!(Kind::from(code), kind);
    }
}

fn put_of(kind: Kind, spec: &'static str) -> Operation {
    Operation::Put {
        key: ResourceKey::new(kind, Name::new("a").expect("a good name")),
        spec: Bytes::from_static(spec.as_bytes()),
    }
}

#[test]
fn a_new_field_needs_its_feature_level_even_in_an_upload() {
    let operations = vec![put_of(Kind::Policy, r#"{"intended":[]}"#)];
    let chunk = CommandBody::Stage(Chunk {
        upload: UploadId([0; 16]),
        sequence: 0,
        operations: operations.clone(),
    });
    for body in [change(0, operations).body, chunk] {
        let reason = body.refused_at(52).expect("a refusal");
        assert!(reason.contains("raise-feature-level 53"), "{reason}");
        assert_eq!(body.refused_at(53), None);
    }
    let plain = change(0, vec![put_of(Kind::Policy, "{}")]);
    assert_eq!(plain.body.refused_at(52), None);
}

#[test]
fn only_ingresses_below_level_29_need_an_admin_for_the_raise() {
    for (level, spec, expected) in [
        (0, "{}", (false, false)),
        (28, r#"{"gateway":{}}"#, (true, false)),
        (28, r#"{"ingress":{}}"#, (true, true)),
        (29, r#"{"ingress":{}}"#, (true, false)),
        (52, r#"{"ingress":{}}"#, (false, false)),
    ] {
        let mut state = State::default();
        state.apply(&change(0, vec![put_of(Kind::Discovery, spec)]));
        state.apply(&Command {
            body: CommandBody::RaiseFeatureLevel(level),
            ..change(1, Vec::new())
        });
        let found = (state.is_outdated(), state.has_outdated_ingresses());
        assert_eq!(found, expected, "{level} {spec}");
    }
}

#[test]
fn the_feature_level_only_rises() {
    let mut state = State::default();
    for (level, expected) in [(2, 2), (1, 2), (3, 3)] {
        let body = CommandBody::RaiseFeatureLevel(level);
        state.apply(&Command {
            proposed_at: Timestamp(START),
            actor: "test".into(),
            body,
        });
        assert_eq!(
            (state.feature_level(), state.revision()),
            (expected, Revision::ZERO)
        );
    }
}
