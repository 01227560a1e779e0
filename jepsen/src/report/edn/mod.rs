//! Converts histories losslessly to and from Jepsen's format, with one map per line.
//!
//! The keys that third-party tools read have the shape that those tools expect. All other data is
//! stored under additional keys, which they ignore.
//!
//! | operation | `:f` | `:value` | reader |
//! |---|---|---|---|
//! | read of one route | `:read` | `[key value]`, an independent tuple; `[key nil]` for a missing route or an invocation | Knossos `register` |
//! | write of one route | `:write` | `[key value]` | Knossos `register` |
//! | read of several | `:txn` | `[[:r key value] ...]` | Elle `rw-register` |
//! | write of several | `:txn` | `[[:w key value] ...]` | Elle `rw-register` |
//! | read of all | `:read-all` | `[[key revision value] ...]` | |
//! | poll | `:poll` | `{:revision :digest :life}` | |
//! | proxied request | `:request` | `[key value]` | |
//! | membership | `:membership` | a description of the change | |
//! | fault begins, heals | `:fault`, `:heal` | `{:name :nodes :detail}` | |
//! | end (last line) | `:end` | the runner's `{:verdicts :stalls}`, and `{:events :crc32c}` of the preceding lines | |
//!
//! `:events` is the number of lines before the end event, and `:crc32c` is their CRC-32C as
//! written, including line feeds. This detects missing or changed lines even if they were
//! renumbered.
//!
//! Knossos registers have no revisions, so Knossos treats a conditional write as a plain write.
//! Nemesis events always have the type `:info` for Jepsen's tools, and their actual type is stored
//! in `:phase`.

mod read;
mod write;

pub(crate) use read::{event, test};
pub(crate) use write::{of_event, of_results, of_test, workload_name};

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::edn;
    use crate::history::{
        Delivery, Event, Kind, Op, Polled, Process, ProxyResponse, Read, ReadAll, Seal, Stall,
        Status, WatchEnd, Watched, Written,
    };
    use crate::test::{Outcome, Verdict};

    fn item() -> impl Strategy<Value = Option<(u64, u64)>> {
        proptest::option::of((any::<u64>(), any::<u64>()))
    }

    fn read() -> impl Strategy<Value = Op> {
        let reads = (
            proptest::collection::vec((any::<u32>(), item()), 1..4),
            proptest::option::of(any::<u64>()),
        );
        reads.prop_map(|(pairs, revision)| {
            let (keys, items): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
            Op::Read {
                keys,
                seen: revision.map(|revision| Read { revision, items }),
            }
        })
    }

    fn watch() -> impl Strategy<Value = Op> {
        let writes = proptest::collection::vec(any::<(u32, u64)>(), 0..3);
        let delivery =
            (any::<u64>(), ".*", writes).prop_map(|(revision, digest, writes)| Delivery {
                revision,
                digest,
                writes,
            });
        let end = prop_oneof![
            Just(WatchEnd::Closed),
            Just(WatchEnd::Gone),
            Just(WatchEnd::Malformed)
        ];
        let watched = (proptest::collection::vec(delivery, 0..3), end)
            .prop_map(|(deliveries, end)| Watched { deliveries, end });
        (any::<(u64, Option<u64>)>(), proptest::option::of(watched))
            .prop_map(|((after, until), seen)| Op::Watch { after, until, seen })
    }

    fn op() -> impl Strategy<Value = Op> {
        let write = (
            proptest::collection::vec(any::<(u32, u64)>(), 1..4),
            proptest::collection::vec(any::<(u32, u64)>(), 0..3),
            proptest::option::of(".*"),
            proptest::option::of(any::<(u64, bool)>()),
        )
            .prop_map(|(writes, preconditions, idempotency_key, made)| Op::Write {
                writes,
                preconditions,
                idempotency_key,
                made: made.map(|(revision, changed)| Written { revision, changed }),
            });
        let all = proptest::option::of((
            any::<u64>(),
            proptest::collection::vec(any::<(u32, u64, u64)>(), 0..4),
        ))
        .prop_map(|seen| Op::ReadAll {
            seen: seen.map(|(revision, items)| ReadAll { revision, items }),
        });
        let poll =
            proptest::option::of((any::<u64>(), ".*", any::<u32>())).prop_map(|seen| Op::Poll {
                seen: seen.map(|(revision, digest, life)| Polled {
                    revision,
                    digest,
                    life,
                }),
            });
        let texts = (proptest::option::of(".*"), proptest::option::of(".*"));
        let response = (
            any::<u16>(),
            any::<Option<u64>>(),
            any::<Option<u64>>(),
            texts,
            any::<u32>(),
        )
            .prop_map(
                |(status, revision, value, (backend, proxy_status), life)| ProxyResponse {
                    status,
                    revision,
                    value,
                    backend,
                    proxy_status,
                    life,
                },
            );
        let request = (any::<u32>(), proptest::option::of(response))
            .prop_map(|(key, response)| Op::Request { key, response });
        let membership = (".*", any::<Option<u32>>())
            .prop_map(|(change, leaves)| Op::Membership { change, leaves });
        let status = any::<Option<(u64, Option<u64>, Vec<String>)>>().prop_map(|seen| Op::Status {
            seen: seen.map(|(term, leader, problems)| Status {
                term,
                leader,
                problems,
            }),
        });
        let ready = any::<(u32, Option<u64>)>().prop_map(|(life, id)| Op::Ready { life, id });
        let fault = (".*", any::<Vec<u32>>(), any::<bool>(), ".*").prop_map(
            |(name, nodes, heals, detail)| Op::Fault {
                name,
                nodes,
                heals,
                detail,
            },
        );
        let verdicts =
            proptest::collection::vec(("[a-z]{1,9}", 0..4usize, ".*"), 0..4).prop_map(|verdicts| {
                let outcomes = [
                    Outcome::Pass,
                    Outcome::Fail,
                    Outcome::Unknown,
                    Outcome::NotTested,
                ];
                let of = |(name, outcome, detail): (String, usize, String)| Verdict {
                    name,
                    outcome: outcomes[outcome],
                    detail,
                };
                verdicts.into_iter().map(of).collect()
            });
        let stalls = any::<Vec<(u64, u64)>>().prop_map(|stalls| {
            stalls
                .into_iter()
                .map(|(begin, length)| Stall { begin, length })
                .collect()
        });
        let seal = any::<Option<(u64, u32)>>()
            .prop_map(|seal| seal.map(|(events, crc32c)| Seal { events, crc32c }));
        let end = (verdicts, stalls, seal).prop_map(|(verdicts, stalls, seal)| Op::End {
            verdicts,
            stalls,
            seal,
        });
        prop_oneof![
            read(),
            write,
            all,
            poll,
            status,
            watch(),
            request,
            ready,
            membership,
            fault,
            end
        ]
    }

    prop_compose! {
        fn any_event()(
            index in any::<u64>(), time in any::<u64>(), client in any::<Option<u32>>(),
                kind in 0..4usize, node in any::<Option<u32>>(),
            op in op(), error in proptest::option::of(".*"),
        ) -> Event {
            let process = client.map_or(Process::Nemesis, Process::Client);
            let kind = [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info][kind];
            Event { index, time, process, kind, node, op, error }
        }
    }

    proptest! {
        #[test]
        fn events_round_trip(written in any_event()) {
            let line = of_event(&written).to_string();
            prop_assert!(!line.contains(['\n', '\r']));
            prop_assert_eq!(event(&edn::parse(&line)?)?, written);
        }
    }

    #[test]
    fn register_events_match_the_knossos_format() {
        let mut line = Event {
            index: 3,
            time: 70,
            process: Process::Client(4),
            kind: Kind::Ok,
            node: Some(2),
            op: Op::Read {
                keys: vec![1],
                seen: Some(Read {
                    revision: 9,
                    items: vec![Some((7, 12))],
                }),
            },
            error: None,
        };
        assert_eq!(
            of_event(&line).to_string(),
            "{:index 3, :time 70, :process 4, :type :ok, :f :read, :value [1 12], :node 2, \
             :revision 9, :revisions [7]}"
        );
        line.op = Op::Write {
            writes: vec![(1, 5), (2, 6)],
            preconditions: vec![(1, 7)],
            idempotency_key: None,
            made: None,
        };
        line.kind = Kind::Invoke;
        assert_eq!(
            of_event(&line).to_string(),
            "{:index 3, :time 70, :process 4, :type :invoke, :f :txn, :value [[:w 1 5] [:w 2 6]], \
             :node 2, :preconditions [[1 7]]}"
        );
        line.process = Process::Nemesis;
        line.node = None;
        line.kind = Kind::Ok;
        line.op = Op::Fault {
            name: "kill-leader".to_owned(),
            nodes: vec![3],
            heals: false,
            detail: String::new(),
        };
        assert_eq!(
            of_event(&line).to_string(),
            "{:index 3, :time 70, :process :nemesis, :type :info, :phase :ok, :f :fault, :value \
             {:name \"kill-leader\", :nodes [3], :detail \"\"}}"
        );
    }

    #[test]
    fn invalid_event_is_rejected_with_a_reason() {
        for (line, problem) in [
            ("{:index 1}", ":time is missing"),
            ("[1 2]", ":index is missing"),
            (
                "{:index -1, :time 0, :process 0, :type :ok, :f :poll, :value nil}",
                ":index: expected a number within the valid range",
            ),
            (
                "{:index 1, :time 0, :process :me, :type :ok, :f :poll, :value nil}",
                ":process: expected a number or :nemesis",
            ),
            (
                "{:index 1, :time 0, :process 0, :type :done, :f :poll, :value nil}",
                ":type: not known",
            ),
            (
                "{:index 1, :time 0, :process 0, :type :ok, :f :dance, :value nil}",
                ":f: not known",
            ),
            (
                "{:index 1, :time 0, :process 0, :type :ok, :f :read, :value 3}",
                ":value: not a vector",
            ),
            (
                "{:index 1, :time 0, :process :nemesis, :phase :ok, :f :end, :value {:verdicts \
                 {}, :stalls [], :events 1}}",
                ":crc32c is missing",
            ),
            (
                "{:index 1, :time 0, :process 0, :type :ok, :f :txn, :value [[:r 1 nil] [:w 1 2]]}",
                ":value: a transaction must not mix reads and writes",
            ),
        ] {
            let refused = event(&edn::parse(line).unwrap()).unwrap_err();
            assert_eq!(refused.to_string(), problem, "{line}");
        }
    }
}
