//! Tests probes, ejections and the verdicts of active checks.

use raftgate_base::time;
use raftgate_model::spec::ActiveCheck;
use raftgate_model::spec::CheckRequest;

use super::*;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
fn probes_follow_at_growing_intervals_and_one_caller_makes_each() {
    let health = EndpointHealth::default();
    let start = time::now();
    assert!(!health.is_excluded() && !health.begins_probe(start + seconds(99)));
    assert!(health.note_failed(start, start, &"refused"));
    assert!(
        health.is_excluded() && !health.note_failed(start, start, &"refused"),
        "the endpoint is excluded only once"
    );
    assert_eq!(health.report(start).unwrap().reason, "refused");
    let mut now = start;
    for interval in [1, 2, 4, 8, 16, 30, 30] {
        assert!(
            !health.begins_probe(now + seconds(interval) - Duration::from_millis(2)),
            "{interval}"
        );
        now += seconds(interval);
        assert!(
            health.begins_probe(now) && !health.begins_probe(now),
            "{interval}"
        );
        assert!(!health.note_failed(now, now + seconds(1), &"refused"));
    }
    assert!(health.note_opened(now) && !health.is_excluded() && !health.note_opened(now));
    // An attempt that started before the successful one is ignored.
    assert!(!health.note_failed(now - seconds(1), now + seconds(1), &"refused"));
    let later = now + seconds(2);
    assert!(
        health.note_failed(later, later, &"refused") && health.begins_probe(later + seconds(1)),
        "the interval restarts at one second"
    );
}

#[test]
fn errors_in_a_row_eject_for_longer_each_time() {
    let health = EndpointHealth::default();
    let policy = PassiveCheck::DEFAULT;
    let mut now = time::now();
    for _ in 0..3 {
        assert!((0..4).all(|_| !health.note_error(&policy, now)));
        health.note_answer();
    }
    assert!((0..4).all(|_| !health.note_error(&policy, now)) && health.note_error(&policy, now));
    for times in [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 10] {
        assert_eq!(
            health.eject(&policy, &"reset", now, 0.0),
            Some(seconds(30 * times))
        );
        assert_eq!(
            (
                health.eject(&policy, &"reset", now, 0.0),
                health.exclusion()
            ),
            (None, Some(Exclusion::Ejected))
        );
        assert_eq!(health.report(now).unwrap().exclusion, Exclusion::Ejected);
        now += seconds(30 * times);
        assert!(!health.begins_probe(now) && !health.is_excluded());
        assert!(health.note_error(&policy, now), "one error is enough now");
    }
    now += EJECTIONS_REMEMBERED;
    assert!(!health.note_error(&policy, now), "it is trusted again");
    assert_eq!(health.eject(&policy, &"reset", now, 1.0), Some(seconds(33)));
    let never = PassiveCheck {
        consecutive_errors: 0,
        ..policy
    };
    assert!((0..99).all(|_| !EndpointHealth::default().note_error(&never, now)));
}

#[test]
fn the_verdict_changes_after_the_configured_number_of_checks() {
    let times = (seconds(5), seconds(1));
    let check = ActiveCheck {
        request: CheckRequest::Tcp,
        headers: Box::default(),
        port: None,
        interval: times.0,
        timeout: times.1,
        healthy_after: 2,
        unhealthy_after: 3,
    };
    for is_unchecked in [false, true] {
        let health = EndpointHealth::default();
        if is_unchecked {
            health.await_check();
        }
        assert_eq!(health.is_excluded(), is_unchecked);
        let check = |good: bool| {
            health.note_check(
                &check,
                if good {
                    Ok(())
                } else {
                    Err("status 500".into())
                },
            )
        };
        assert_eq!(
            (check(true), health.is_excluded()),
            (is_unchecked.then_some(true), false),
            "one success is enough"
        );
        assert_eq!(
            [
                check(false),
                check(false),
                check(true),
                check(false),
                check(false)
            ],
            [None; 5]
        );
        assert_eq!(
            (check(false), health.exclusion()),
            (Some(false), Some(Exclusion::Unhealthy))
        );
        assert_eq!(health.report(time::now()).unwrap().reason, "status 500");
        assert_eq!([check(true), check(false), check(true)], [None; 3]);
        assert_eq!((check(true), health.is_excluded()), (Some(true), false));
        assert_eq!([check(false), check(false)], [None; 2]);
        assert_eq!(check(false), Some(false));
        health.forget_checks();
        assert!(!health.is_excluded() && !health.is_checked_healthy());
    }
}

#[test]
fn the_strongest_reason_counts_and_the_others_stay() {
    let health = EndpointHealth::default();
    let now = time::now();
    health.await_check();
    health.eject(&PassiveCheck::DEFAULT, &"reset", now, 0.0);
    assert_eq!(health.exclusion(), Some(Exclusion::Ejected));
    health.note_failed(now, now, &"refused");
    assert_eq!(health.exclusion(), Some(Exclusion::Unreachable));
    assert!(health.note_opened(now) && health.exclusion() == Some(Exclusion::Ejected));
    health.begins_probe(now + seconds(40));
    assert_eq!(health.exclusion(), Some(Exclusion::Unchecked));
}
