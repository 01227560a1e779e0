//! Writes a test's output files in Jepsen's layout: `history.edn`, `results.edn`, `timeline.html`
//! and plots.
//!
//! `test.edn` contains the test's parameters and is written before the first event.
//! [`Journal`](crate::journal::Journal) writes the history incrementally. All other files can be
//! regenerated from `test.edn` and the history.

mod chart;
mod edn;
mod plot;
mod timeline;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::Context;

use crate::check::fault::Faults;
use crate::check::operation;
use crate::edn::Edn;
use crate::history::{Event, Seal};
use crate::test::{Results, Test};

/// The maximum length of a history line. It is enough for a read of 100,000 routes.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The name of the verdict for the final checks. This verdict and the ones below are recorded by
/// the runner.
pub(crate) const FINAL: &str = "final";
pub(crate) const NODES: &str = "nodes";
pub(crate) const PHASES: &str = "phases";
pub(crate) const MEMBERSHIP: &str = "membership";
/// The name of the rate-limit verdict.
pub(crate) const LIMITS: &str = "I11";
/// The name of the verdict on revoked tokens.
pub(crate) const TOKENS: &str = "I12";
/// The name of the verdict on trials.
pub(crate) const TRIALS: &str = "I14";
pub(crate) const INJECTABLE: &str = "injectable";

/// The name of the history file.
pub(crate) const HISTORY: &str = "history.edn";

/// Writes the test's parameters to `test.edn`.
pub(crate) fn write_test(directory: &Path, test: &Test) -> anyhow::Result<()> {
    write_line(&directory.join("test.edn"), &edn::of_test(test))
}

/// Writes `results.edn` to the test's directory.
pub(crate) fn write_results(
    directory: &Path,
    test: &Test,
    results: &Results,
) -> anyhow::Result<()> {
    write_line(
        &directory.join("results.edn"),
        &edn::of_results(test, results),
    )
}

/// Writes the results, the timeline and the plots.
pub(crate) fn write(
    directory: &Path,
    test: &Test,
    history: &[Event],
    results: &Results,
) -> anyhow::Result<()> {
    write_results(directory, test, results)?;
    let (operations, _) = operation::pair(history);
    let faults = Faults::gather(&operations);
    let picture = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).with_context(|| format!("{}: write", path.display()))
    };
    picture(
        "timeline.html",
        timeline::draw(test, results, &operations, &faults),
    )?;
    picture("latency.svg", plot::latency(test, &operations, &faults))?;
    picture("rate.svg", plot::rate(test, &operations, &faults))
}

/// Converts an event to a line of the history.
pub(crate) fn line(event: &Event) -> Edn {
    edn::of_event(event)
}

/// Computes the count and checksum of the events before the end event. The checksum covers the
/// lines as the journal would write them, so reformatting the file does not change the checksum.
pub(crate) fn seal(before: &[Event]) -> Seal {
    let crc32c = before.iter().fold(0, |crc, event| {
        crc32c::crc32c_append(crc, format!("{}\n", line(event)).as_bytes())
    });
    Seal {
        events: before.len() as u64,
        crc32c,
    }
}

fn write_line(path: &Path, line: &Edn) -> anyhow::Result<()> {
    std::fs::write(path, format!("{line}\n")).with_context(|| format!("{}: write", path.display()))
}

/// Reads a `history.edn` and the `test.edn` in the same directory.
pub(crate) fn read(history: &Path) -> anyhow::Result<(Test, Vec<Event>)> {
    let test_path = history.with_file_name("test.edn");
    let text = std::fs::read_to_string(&test_path)
        .with_context(|| format!("{}: read the test's parameters", test_path.display()))?;
    let test = crate::edn::parse(&text).with_context(|| test_path.display().to_string())?;
    let test = edn::test(&test).with_context(|| test_path.display().to_string())?;
    let file = File::open(history).with_context(|| history.display().to_string())?;
    Ok((
        test,
        read_events(BufReader::new(file)).with_context(|| history.display().to_string())?,
    ))
}

fn read_events(mut file: impl BufRead) -> anyhow::Result<Vec<Event>> {
    let mut events = Vec::new();
    let mut line = String::new();
    for number in 1.. {
        line.clear();
        let read = std::io::Read::take(&mut file, LINE_BYTES_MAX)
            .read_line(&mut line)
            .with_context(|| format!("line {number}"))?;
        if read == 0 {
            break;
        }
        if line.trim().is_empty() {
            continue;
        }
        let event = crate::edn::parse(line.trim_end());
        // A partial last line means that the suite was killed while writing. The complete lines
        // form a truncated history.
        if event.is_err() && !line.ends_with('\n') && (line.len() as u64) < LINE_BYTES_MAX {
            break;
        }
        let event = event.with_context(|| format!("line {number}"))?;
        events.push(edn::event(&event).with_context(|| format!("line {number}"))?);
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history_builder;
    use crate::check::history_builder::{HistoryBuilder, poll, register, request};
    use crate::history::{Kind, Op};
    use crate::test::{Outcome, Verdict};

    fn sample() -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        for revision in 1..200 {
            history
                .ok(0, history_builder::write(&[(1, revision)], revision))
                .run(
                    1,
                    2,
                    Kind::Ok,
                    history_builder::read(1, revision, Some((revision, revision))),
                );
            if revision == 80 {
                history
                    .fault("kill-leader", &[1, 2])
                    .run(2, 2, Kind::Info, history_builder::write(&[(2, 7)], 0))
                    .wait(300);
            }
            if revision == 120 {
                history
                    .heal("kill-leader", &[1, 2])
                    .run(3, 1, Kind::Fail, request(1, 1, 1))
                    .run(3, 1, Kind::Ok, poll(3, "<&\">", 2));
            }
        }
        history.over();
        history
    }

    /// Writes a test's directory in the same way as a real run.
    fn write_all(directory: &Path, sample: &HistoryBuilder) {
        write_test(directory, &register()).unwrap();
        let text: String = sample
            .events
            .iter()
            .map(|event| format!("{}\n", line(event)))
            .collect();
        std::fs::write(directory.join(HISTORY), text).unwrap();
    }

    #[test]
    fn test_round_trips_through_its_directory() {
        let test = register();
        let sample = sample();
        let directory = tempfile::tempdir().unwrap();
        let results = crate::check::judge(&test, &sample.events);
        write_all(directory.path(), &sample);
        write(directory.path(), &test, &sample.events, &results).unwrap();
        let (test_read, history) = read_back(directory.path());
        assert_eq!((test_read, history), (test.clone(), sample.events));
        let results = std::fs::read_to_string(directory.path().join("results.edn")).unwrap();
        let results = crate::edn::parse(&results).unwrap();
        assert_eq!(results.get("seed"), Some(&Edn::from(test.seed)));
        assert_eq!(
            results.get("replay"),
            Some(&Edn::from(test.command.as_str()))
        );
        assert!(
            results
                .get("verdicts")
                .and_then(|verdicts| verdicts.get("I2")?.get("valid?"))
                .is_some()
        );
    }

    #[test]
    fn verdicts_of_the_runner_are_in_the_history() {
        let directory = tempfile::tempdir().unwrap();
        let own = [
            (FINAL, Outcome::Pass),
            (NODES, Outcome::Fail),
            (PHASES, Outcome::Unknown),
            (MEMBERSHIP, Outcome::NotTested),
        ];
        let own = own.map(|(name, outcome)| Verdict {
            name: name.to_owned(),
            outcome,
            detail: format!("of {name}"),
        });
        let mut sample = sample();
        sample.events.pop();
        sample.over_with(own.to_vec(), Vec::new());
        write_all(directory.path(), &sample);
        let (test, history) = read_back(directory.path());
        let verdicts = crate::check::judge(&test, &history).verdicts;
        assert!(own.iter().all(|own| verdicts.contains(own)), "{verdicts:?}");
    }

    #[test]
    fn a_history_that_was_cut_short_is_read_and_never_passes() {
        let directory = tempfile::tempdir().unwrap();
        write_all(directory.path(), &sample());
        let path = directory.path().join(HISTORY);
        let whole = std::fs::read_to_string(&path).unwrap();
        let judged = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let (test, history) = read_back(directory.path());
            history_builder::verdict(&crate::check::judge(&test, &history), "complete")
        };
        assert_eq!(judged(&whole).0, Outcome::Pass);
        let lines: Vec<&str> = whole.lines().collect();
        for kept in [0, 1, lines.len() / 2, lines.len() - 1] {
            let (outcome, detail) = judged(&(lines[..kept].join("\n") + "\n"));
            assert!(
                outcome == Outcome::Unknown && detail.contains("cut short"),
                "{kept}: {detail}"
            );
        }
        // First truncate the file in the middle of a line, then remove some lines before the end
        // event instead.
        assert_eq!(judged(&whole[..whole.len() / 2]).0, Outcome::Unknown);
        let (outcome, detail) = judged(&([&lines[..9], &lines[12..]].concat().join("\n") + "\n"));
        assert!(
            outcome == Outcome::Unknown && detail.contains("3 events are missing"),
            "{detail}"
        );
    }

    type Change<'a> = &'a dyn Fn(&mut Vec<Event>);

    /// The seal reveals removed events even if the rest are renumbered.
    #[test]
    fn renumbered_history_never_passes() {
        let directory = tempfile::tempdir().unwrap();
        let whole = sample();
        let judged = |change: Change<'_>| {
            let mut changed = HistoryBuilder::new();
            changed.events.clone_from(&whole.events);
            change(&mut changed.events);
            changed
                .events
                .iter_mut()
                .zip(0..)
                .for_each(|(event, index)| event.index = index);
            write_all(directory.path(), &changed);
            let (test, history) = read_back(directory.path());
            history_builder::verdict(&crate::check::judge_again(&test, &history), "complete")
        };
        assert_eq!(judged(&|_| {}).0, Outcome::Pass);
        let count = whole.events.len() - 1;
        let last_lines = |events: &mut Vec<Event>| drop(events.drain(count - 5..count));
        let one_write = |events: &mut Vec<Event>| drop(events.drain(0..2));
        let swapped = |events: &mut Vec<Event>| events.swap(4, 8);
        let other_value =
            |events: &mut Vec<Event>| events[1].op = history_builder::write(&[(1, 7)], 1);
        let older = |events: &mut Vec<Event>| match &mut events[count].op {
            Op::End { seal, .. } => *seal = None,
            other => panic!("{other:?}"),
        };
        let fewer = |by: usize| format!("it records {count} events, but there are {}", count - by);
        let changes: [(Change<'_>, String); 5] = [
            (&last_lines, fewer(5)),
            (&one_write, fewer(2)),
            (&swapped, "it records the checksum".to_owned()),
            (&other_value, "it records the checksum".to_owned()),
            (&older, "no event count or checksum".to_owned()),
        ];
        for (change, words) in changes {
            let (outcome, detail) = judged(change);
            assert!(
                outcome == Outcome::Unknown && detail.contains(&words),
                "{words}: {detail}"
            );
        }
    }

    fn read_back(directory: &Path) -> (Test, Vec<Event>) {
        read(&directory.join(HISTORY)).unwrap()
    }

    #[test]
    fn read_errors_name_their_location() {
        let directory = tempfile::tempdir().unwrap();
        let history = directory.path().join("history.edn");
        let error = |history: &Path| format!("{:#}", read(history).unwrap_err());
        assert!(
            error(&history).contains("test.edn: read the test's parameters"),
            "{}",
            error(&history)
        );
        write_all(directory.path(), &sample());
        let mut text = std::fs::read_to_string(&history).unwrap();
        text.push_str("{:index 1\n");
        std::fs::write(&history, text).unwrap();
        let line = sample().events.len() + 1;
        let place = format!("history.edn: line {line}: column 10: a collection is not closed");
        assert!(error(&history).contains(&place), "{}", error(&history));
    }

    #[test]
    fn pictures_show_faults_and_are_well_formed() {
        let test = register();
        let sample = sample();
        let (operations, _) = operation::pair(&sample.events);
        let faults = Faults::gather(&operations);
        let results = crate::check::judge(&test, &sample.events);
        let timeline = timeline::draw(&test, &results, &operations, &faults);
        for picture in [
            &timeline,
            &plot::latency(&test, &operations, &faults),
            &plot::rate(&test, &operations, &faults),
        ] {
            assert!(
                picture.contains("<title>kill-leader at node 1, 2"),
                "{picture}"
            );
            assert_balanced(picture);
        }
        assert!(
            timeline.contains("write 2=7") && timeline.contains("read 1: 120=120"),
            "{timeline}"
        );
    }

    #[test]
    fn pictures_of_long_histories_stay_small() {
        let mut long = HistoryBuilder::new();
        for revision in 1..60_000 {
            long.ok(0, history_builder::write(&[(1, revision)], revision));
        }
        let (operations, _) = operation::pair(&long.events);
        let test = register();
        let faults = Faults::gather(&operations);
        let results = Results {
            verdicts: Vec::new(),
            numbers: Vec::new(),
        };
        let timeline = timeline::draw(&test, &results, &operations, &faults);
        assert!(
            timeline.len() < 4 << 20 && timeline.contains("of 59999 operations"),
            "{}",
            timeline.len()
        );
        for plot in [
            plot::latency(&test, &operations, &faults),
            plot::rate(&test, &operations, &faults),
        ] {
            assert!(plot.len() < 1 << 20, "{}", plot.len());
        }
    }

    /// Asserts that every element is closed in order, which is enough to detect a missing escape.
    fn assert_balanced(picture: &str) {
        let mut open: Vec<&str> = Vec::new();
        for tag in picture.split('<').skip(1) {
            let (tag, _) = tag.split_once('>').expect("a tag ends");
            let name = tag
                .split([' ', '/'])
                .find(|word| !word.is_empty())
                .unwrap_or_default();
            match tag {
                _ if tag.ends_with('/') || tag.starts_with('!') || name == "meta" => {}
                _ if tag.starts_with('/') => assert_eq!(open.pop(), Some(name), "{tag}"),
                _ => open.push(name),
            }
        }
        assert_eq!(open, Vec::<&str>::new());
    }
}
