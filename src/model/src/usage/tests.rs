//! Tests of periods and totals.

use super::*;

fn time(text: &str) -> Timestamp {
    Timestamp(text.parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64)
}

fn report(sequence: u64, amounts: impl IntoIterator<Item = (String, String, Amount)>) -> Entry {
    Entry::Report(Report {
        id: ReportId {
            sender: 1,
            sequence,
        },
        amounts: Vec::from_iter(amounts),
    })
}

fn add(status: &mut Status, sequence: u64, period: &str, used: u64) -> Totals {
    status.apply(
        &report(
            sequence,
            [("p/a".to_owned(), period.to_owned(), Amount(used, 0))],
        )
        .effect(status),
    );
    Totals::read(status, "p/a").unwrap()
}

#[test]
fn periods_follow_the_calendar() {
    for (unit, zone, start, label, hours) in [
        (Unit::Month, "UTC", "2027-02-01T00:00Z", "2027-02", 28 * 24),
        (Unit::Month, "UTC", "2028-02-01T00:00Z", "2028-02", 29 * 24),
        (Unit::Month, "UTC", "2026-12-01T00:00Z", "2026-12", 31 * 24),
        (
            Unit::Month,
            "europe/berlin",
            "2026-02-28T23:00Z",
            "2026-03",
            31 * 24 - 1,
        ),
        (
            Unit::Day,
            "Europe/Berlin",
            "2026-03-28T23:00Z",
            "2026-03-29",
            23,
        ),
        (
            Unit::Day,
            "Europe/Berlin",
            "2026-10-24T22:00Z",
            "2026-10-25",
            25,
        ),
        (
            Unit::Day,
            "America/Sao_Paulo",
            "2018-11-04T03:00Z",
            "2018-11-04",
            23,
        ),
        (
            Unit::Hour,
            "Europe/Berlin",
            "2026-10-25T00:00Z",
            "2026-10-25T02+0200",
            1,
        ),
        (
            Unit::Hour,
            "Europe/Berlin",
            "2026-10-25T01:00Z",
            "2026-10-25T02+0100",
            1,
        ),
        (
            Unit::Hour,
            "Asia/Kolkata",
            "2026-01-01T00:30Z",
            "2026-01-01T06+0530",
            1,
        ),
    ] {
        let calendar = Calendar::new(unit, zone).unwrap();
        let millis = time(start).0..time(start).0 + hours * 3_600_000;
        for instant in [millis.start, millis.end - 1] {
            assert_eq!(
                calendar.period(Timestamp(instant)),
                Period {
                    label: label.into(),
                    millis: millis.clone()
                }
            );
        }
        assert_eq!(
            calendar.period(Timestamp(millis.end)).millis.start,
            millis.end
        );
    }
}

#[test]
fn a_report_counts_once_and_a_wrong_clock_resets_nothing() {
    let status = &mut Status::default();
    for (sequence, period, used, total) in [
        (1, "2027-01", 5, 5),
        (1, "2027-01", 5, 5),
        (2, "2099-01", 1, 5),
        (3, "2027-01-09", 2, 7),
        (1, "2027-01", 5, 7),
        (4, "2027-01", u64::MAX, u64::MAX),
    ] {
        assert_eq!(
            add(status, sequence, period, used).within("2027-01", "").0,
            total
        );
    }
}

#[test]
fn old_periods_and_idle_callers_are_removed() {
    let status = &mut Status::default();
    for day in 1..=20 {
        assert_eq!(
            add(status, day, &format!("2027-01-{day:02}"), 1)
                .within("", "")
                .0,
            day.min(13)
        );
    }
    assert_eq!(Entry::expiring(status, time("2027-02-02T00:00Z")), None);
    assert_eq!(Callers::read(status, "p").unwrap().0, 1);
    status.apply(
        &Entry::expiring(status, time("2027-02-05T00:00Z"))
            .unwrap()
            .effect(status),
    );
    assert_eq!(
        Totals::all(status).count() + Callers::all(status).count(),
        0
    );
}

#[test]
fn a_report_needs_few_bytes_for_each_caller() {
    let mut random = fastrand::Rng::with_seed(1);
    let entry = report(
        1,
        (0..ENTRY_ACCOUNTS_MAX).map(|_| {
            (
                format!("plans/customer-{:x}", random.u32(..)),
                "2027-01".to_owned(),
                Amount(random.u64(..1000), 0),
            )
        }),
    );
    let CommandBody::ChangeStatus(changes) = entry.command() else {
        panic!("another command")
    };
    assert!(changes.documents[0].1.as_ref().unwrap().len() < 12 * ENTRY_ACCOUNTS_MAX);
    assert_eq!(Entry::read(&changes), Some(entry));
}
