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

#[test]
fn newer_kinds_fields_and_operations_need_a_feature_level() {
    let body = |kinds: &[Kind]| {
        let key = |kind: &Kind| ResourceKey::new(*kind, Name::new("a").expect("a good name"));
        let operations = kinds.iter().map(|kind| Operation::Put {
            key: key(kind),
            spec: Bytes::from_static(b"{}"),
        });
        CommandBody::Transaction(Transaction {
            operations: operations.collect(),
            ..Transaction::default()
        })
    };
    assert_eq!(body(&[Kind::Route, Kind::Service]).refused_at(0), None);
    let reason = body(&[Kind::Route, Kind::GrpcRoute])
        .refused_at(0)
        .expect("a refusal");
    assert!(
        reason.contains("needs feature level 1") && reason.contains("raise-feature-level 1"),
        "{reason}"
    );
    assert_eq!(body(&[Kind::GrpcRoute]).refused_at(1), None);
    assert!(
        body(&[Kind::Certificate])
            .refused_at(1)
            .is_some_and(|reason| reason.contains("raise-feature-level 2"))
    );
    assert_eq!(body(&[Kind::Certificate]).refused_at(2), None);

    // A field can also require a feature level.
    let key = ResourceKey::new(Kind::Service, Name::new("a").expect("a good name"));
    let operations = vec![Operation::Put {
        key: key.clone(),
        spec: Bytes::from_static(br#"{"protocol":"h2"}"#),
    }];
    let body = |operations| {
        CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        })
    };
    let reason = body(operations.clone()).refused_at(1).expect("a refusal");
    assert!(reason.contains("needs feature level 2"), "{reason}");
    assert_eq!(body(operations).refused_at(2), None);
    assert_eq!(body(vec![Operation::Delete { key }]).refused_at(0), None);

    // An operation can also require a feature level, even in a staged upload.
    let reason = body(vec![put("a", "{}"), restore("b", "{}", 1)])
        .refused_at(2)
        .expect("a refusal");
    assert!(reason.contains("needs feature level 3"), "{reason}");
    let chunk = CommandBody::Stage(Chunk {
        upload: UploadId([0; 16]),
        sequence: 0,
        operations: vec![restore("b", "{}", 1)],
    });
    assert!(chunk.refused_at(2).is_some() && chunk.refused_at(3).is_none());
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
