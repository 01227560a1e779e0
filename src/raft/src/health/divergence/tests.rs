//! Tests of verdicts and reports. `crate::tests::divergence` runs real nodes.

use super::*;
use crate::store::{LeaderId, Member};

fn membership(voters: &[&[NodeId]], learners: &[NodeId]) -> Membership {
    let sets: Vec<BTreeSet<NodeId>> = voters
        .iter()
        .map(|ids| ids.iter().copied().collect())
        .collect();
    let all = sets
        .iter()
        .flatten()
        .chain(learners)
        .map(|&id| (id, Member::default()));
    let all: BTreeMap<NodeId, Member> = all.collect();
    Membership::new(sets, all).unwrap()
}

fn digest(byte: u8) -> Digest {
    Digest([byte; 32])
}

fn sample(index: u64, byte: u8) -> Sample {
    let log_id = LogId::new(
        LeaderId {
            term: 1,
            node_id: 1,
        },
        index,
    );
    Sample {
        log_id,
        state_digest: digest(byte),
        revision: Revision(index),
        digest: digest(byte),
    }
}

#[test]
fn only_a_quorum_of_voters_makes_a_majority() {
    // Each case: voters, learners, each node's digest, and the nodes outside the majority.
    type Case<'a> = (
        &'a [&'a [NodeId]],
        &'a [NodeId],
        &'a [(NodeId, u8)],
        Option<&'a [NodeId]>,
    );
    let cases: [Case<'_>; 9] = [
        (&[&[1, 2, 3]], &[], &[(1, 1), (2, 1), (3, 2)], Some(&[3])),
        (&[&[1, 2, 3]], &[], &[(1, 2), (2, 1), (3, 1)], Some(&[1])),
        (&[&[1, 2, 3]], &[], &[(1, 1), (3, 2)], None),
        (&[&[1, 2, 3]], &[], &[(1, 1), (2, 2), (3, 3)], None),
        (&[&[1, 2]], &[], &[(1, 1), (2, 2)], None),
        (
            &[&[1, 2, 3, 4, 5]],
            &[],
            &[(1, 1), (2, 1), (3, 1), (4, 2), (5, 3)],
            Some(&[4, 5]),
        ),
        // Learners do not count towards the quorum, but can be outside the majority.
        (
            &[&[1, 2, 3]],
            &[4, 5],
            &[(1, 1), (4, 1), (5, 1), (2, 2)],
            None,
        ),
        (
            &[&[1, 2, 3]],
            &[4],
            &[(1, 1), (2, 1), (4, 2), (9, 1)],
            Some(&[4]),
        ),
        // A joint configuration needs a quorum of both sets.
        (
            &[&[1, 2, 3], &[3, 4, 5]],
            &[],
            &[(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)],
            None,
        ),
    ];
    for (voters, learners, digests, expected) in cases {
        let digests = digests
            .iter()
            .map(|&(id, byte)| (id, digest(byte)))
            .collect();
        let found =
            find_majority(&digests, &membership(voters, learners)).map(|verdict| verdict.outside);
        assert_eq!(
            found,
            expected.map(|ids| ids.iter().copied().collect()),
            "{voters:?} {learners:?} {digests:?}"
        );
    }
    assert_eq!(
        find_majority(&BTreeMap::from([(1, digest(1))]), &Membership::default()),
        None,
        "no membership, no majority"
    );
}

#[test]
fn a_verdict_needs_samples_from_a_majority_at_one_point() {
    let own = Samples::default();
    let mut applied = crate::store::AppliedState::default();
    for index in [16, 32, 48] {
        applied.log_id = Some(sample(index, 0).log_id);
        own.after_entry(&applied);
    }
    let state = State::default();
    let history = History {
        samples: &own,
        state: &state,
    };
    let same = applied.state.state_digest();
    let agreeing = |index| Sample {
        state_digest: same,
        ..sample(index, 0)
    };
    let three = membership(&[&[1, 2, 3]], &[]);
    let mut inner = Inner::default();
    inner.record_samples(3, &[sample(16, 7), sample(48, 7)]);
    inner.settle(1, 3, &history, &three);
    assert!(inner.outside.is_empty(), "node 2 is not known");
    inner.record_samples(2, &[agreeing(40)]);
    inner.settle(1, 3, &history, &three);
    assert!(
        inner.outside.is_empty(),
        "node 2 has no sample at a common log ID"
    );
    inner.record_samples(2, &[agreeing(16)]);
    inner.settle(1, 3, &history, &three);
    assert_eq!(
        inner.outside.keys().copied().collect::<Vec<_>>(),
        [3],
        "{:?}",
        inner.outside
    );
}

#[test]
fn peer_samples_are_bounded_and_the_latest_wins() {
    let mut inner = Inner::default();
    for index in 0..1000 {
        inner.record_samples(2, &[sample(index, 1), sample(index, 2)]);
    }
    let reported = &inner.reported[&2];
    assert_eq!(reported.len(), PEER_SAMPLES_MAX);
    assert_eq!(reported.back(), Some(&sample(999, 2)));
    assert!(
        reported
            .iter()
            .all(|sample| sample.state_digest == digest(2))
    );
}

#[test]
fn the_report_names_members_and_omits_removed_ones() {
    let three = membership(&[&[1, 2, 3]], &[]);
    let found = Divergence::default();
    assert_eq!(found.report(1, &three), DivergenceReport::default());
    found
        .inner()
        .findings
        .insert((3, "revision"), ComparePoint::Revision(Revision(7)));
    let report = found.report(1, &three);
    assert_eq!(
        report.summary.as_deref(),
        Some("node 3 has a different digest at revision 7; no side has a majority yet")
    );
    assert_eq!(report.members.keys().copied().collect::<Vec<_>>(), [1, 3]);
    found.inner().outside.insert(3, "why".to_owned());
    let report = found.report(1, &three);
    assert_eq!(
        report.summary.as_deref(),
        Some(
            "node 3 has a different digest at revision 7; this node agrees with the majority and \
             continues normally"
        )
    );
    assert_eq!(report.members, BTreeMap::from([(3, "why".to_owned())]));
    assert_eq!(
        found.report(1, &membership(&[&[1, 2]], &[])),
        DivergenceReport::default(),
        "removing the member is the repair"
    );
    found.inner().outside.insert(1, "why".to_owned());
    assert!(
        found
            .report(1, &membership(&[&[2]], &[]))
            .summary
            .is_some_and(|text| text.contains("isolated itself"))
    );
}

#[test]
fn a_voter_with_the_same_later_state_belongs_to_the_majority() {
    use raftgate_model::{
        Command, CommandBody, Kind, Name, Operation, ResourceKey, Timestamp, Transaction,
    };

    let (samples, mut applied) = (Samples::default(), crate::store::AppliedState::default());
    for index in 1..=3 {
        let put = Operation::Put {
            key: ResourceKey::new(Kind::Service, Name::new(&format!("s{index}")).unwrap()),
            spec: "{}".into(),
        };
        let transaction = Transaction {
            operations: vec![put],
            ..Transaction::default()
        };
        applied.state.apply(&Command {
            proposed_at: Timestamp(index),
            actor: String::new(),
            body: CommandBody::Transaction(transaction),
        });
        applied.log_id = Some(sample(index, 0).log_id);
        samples.after_batch(&applied);
    }
    let history = History {
        samples: &samples,
        state: &applied.state,
    };
    let latest = Sample::of(&applied).unwrap();
    // Node 3 has stopped at another revision 2, which node 2 has never reported.
    let lost = Sample {
        revision: Revision(2),
        ..sample(9, 7)
    };
    let other = Sample {
        state_digest: digest(8),
        ..latest
    };
    for (of_second, outside) in [(latest, &[3][..]), (other, &[])] {
        let mut inner = Inner::default();
        inner.record_samples(2, &[of_second]);
        inner.record_samples(3, &[lost]);
        inner.settle(1, 3, &history, &membership(&[&[1, 2, 3]], &[]));
        assert_eq!(Vec::from_iter(inner.outside.into_keys()), outside);
    }
}
