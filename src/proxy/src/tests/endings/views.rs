//! Reads what each view shows about a gateway's only request.

use std::time::Instant;

use raftgate_base::time;
use raftgate_model::trial::{Class, Response, Symptom};
use raftgate_model::{Kind, Name, Timestamp};
use raftgate_observe::kept::KeptQuery;
use raftgate_observe::{AccessLog, Metrics, RequesterFilter, RouteFilter, TailFilter};
use serde_json::{Value, json};

use crate::ListenerOptions;
use crate::tests::clock::pass;
use crate::tests::gateway::{Gateway, block_until};

/// A gateway in which every view is switched on.
pub(super) struct Observed {
    pub(super) gateway: Gateway,
    log: tempfile::NamedTempFile,
    started: Instant,
    _writer: Box<dyn std::any::Any>,
}

fn filter(statuses: (u16, u16)) -> TailFilter {
    TailFilter {
        routes: RouteFilter::default(),
        host: None,
        statuses,
        seconds_min: 0.0,
        team: None,
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("-")
}

impl Observed {
    pub(super) fn start(documents: &[(Kind, &str, Value)]) -> Observed {
        let log = tempfile::NamedTempFile::new().unwrap();
        let (lines, writer) =
            AccessLog::open(Some(log.path()), Metrics::new().access_log_dropped).unwrap();
        let gateway = Gateway::logging(ListenerOptions::default(), documents, Some(lines));
        gateway.records.kept.set_budget(1 << 20, Timestamp(0));
        gateway.shapes.set_enabled(true, time::now());
        // The workers learn about the judge with their next second.
        block_until("the workers", || {
            pass(1000);
            gateway.get("/");
            !gateway.shapes.take_observations().unwrap().is_empty()
        });
        let observed = Observed {
            gateway,
            log,
            started: time::now(),
            _writer: Box::new(writer),
        };
        observed.tail();
        observed
    }

    fn tail(&self) -> Vec<Value> {
        let tails = &self.gateway.records.tails;
        let polled = tails.poll(
            1,
            filter((0, 999)),
            RequesterFilter::default(),
            self.started,
        );
        polled
            .unwrap()
            .0
            .iter()
            .map(|line| json!(line))
            .filter(|line| line["path"] != "/")
            .collect()
    }

    /// Returns the log's line for the request, if it has ended.
    pub(super) fn logged(&self) -> Option<Value> {
        let lines = std::fs::read_to_string(self.log.path()).unwrap();
        let mut lines = lines
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.find(|line| line["path"] != "/")
    }

    fn kept(&self, status: u16) -> Option<Value> {
        let query = KeptQuery {
            filter: filter((status, status)),
            requester: RequesterFilter::default(),
            millis: 0,
            limit: 100,
        };
        let found = self
            .gateway
            .records
            .kept
            .find(&query, Timestamp(0), |request| json!(request));
        let mut requests = found
            .unwrap()
            .ranked
            .into_iter()
            .map(|(_, request)| request);
        requests.find(|request| request["path"] != "/")
    }

    /// Checks that all views agree, and describes what they show.
    pub(super) fn description(&self) -> String {
        block_until("the log", || self.logged().is_some());
        let line = self.logged().unwrap();
        let (result, side) = (text(&line["result"]), text(&line["side"]));
        let status = line
            .get("countedStatus")
            .unwrap_or(&line["status"])
            .as_u64()
            .unwrap() as u16;
        assert_eq!(
            [&line["host"], &line["requestId"]],
            ["a.example", "id1"],
            "{line}"
        );
        assert!(text(&line["path"]).starts_with("/a.B/C"), "{line}");
        let tailed = self.tail().remove(0);
        for (name, value) in line.as_object().unwrap() {
            assert_eq!(&tailed[name], value, "{name}");
        }

        let metrics = &self.gateway.metrics;
        let (route, service) = (text(&line["route"]), text(&line["service"]));
        let side_label = side.trim_matches('-');
        let series = format!(
            "raftgate_request_results_total{{result=\"{result}\",route=\"{route}\",service=\"{service}\",\
             side=\"{side_label}\"}} "
        );
        assert!(metrics.render().contains(&series), "{series}");

        let mut description = format!("{result} {side} {status}");
        match self.kept(status) {
            Some(kept) => {
                assert_eq!(text(&kept["outcome"]["result"]).to_lowercase(), result);
                assert_eq!(text(&kept["outcome"]["side"]).to_lowercase(), side);
                assert!(
                    kept["listener"] == "default" && kept["scheme"] != "",
                    "{kept}"
                );
                let fault = kept["fault"].to_string().replace(['"', '{', '}'], "");
                description += &format!(" {}", fault.trim_start_matches("Gateway:"));
            }
            None => assert!(status < 400, "{line} is not kept"),
        }
        if !route.is_empty() {
            self.check_route(result, status, &description);
        }
        if !line["grpcStatus"].is_null() {
            description += &format!(" grpc={}", line["grpcStatus"]);
        }
        description + self.blame()
    }

    /// Checks the views that only know routes: `top`, the recent errors and the judge.
    fn check_route(&self, result: &str, status: u16, description: &str) {
        let metrics = &self.gateway.metrics;
        let now = Timestamp::of(time::wall());
        drop(metrics.sample_traffic(now));
        let recent = metrics.sample_traffic(Timestamp(now.0 + 10_000)).recent();
        let of_route = recent
            .pairs
            .iter()
            .find(|recent| recent.pair.route == "r")
            .unwrap();
        let mut classes = [0; 4];
        classes[usize::from(status / 100).max(2) - 2] = 1;
        assert_eq!(of_route.counts.statuses, classes);

        let groups = self
            .gateway
            .records
            .error_groups(&RouteFilter::default(), time::now());
        let groups = groups.iter().filter(|group| group.route == "r");
        let errors =
            Vec::from_iter(groups.map(|group| (group.status, group.count, group.examples.len())));
        assert_eq!(
            errors,
            Vec::from_iter((status >= 400).then_some((status, 1, 1)))
        );

        let mut origins = self.gateway.records.error_origins(time::now()).into_iter();
        let origins = origins
            .find(|(route, ..)| route == "r")
            .map(|(.., origins)| origins)
            .unwrap_or_default();
        let is_of_backend = ["broken endpoint", "Backend", "Grpc"]
            .iter()
            .any(|word| description.contains(word));
        let expected = match status {
            ..400 | 499 => [0, 0],
            _ => [u64::from(!is_of_backend), u64::from(is_of_backend)],
        };
        assert_eq!(
            [origins.gateway, origins.backend].map(|counts| counts[0] + counts[1]),
            expected
        );

        let mut observations = self.gateway.shapes.take_observations().unwrap().into_iter();
        let last =
            observations.rfind(|observation| observation.cohort.audience().contains("a.example"));
        let judged = last.unwrap().outcome;
        if description.starts_with("failed") {
            let words = Symptom::Status(Class::ServerError).describe(&judged);
            assert!(
                words.contains("gRPC") || !description.contains("Grpc"),
                "{words}"
            );
        }
        let judged = judged.response;
        let expected = match (result, status) {
            ("broken", _) => [Response::BROKEN; 2],
            ("abandoned", 499) => [Response::MISSING, Response(499)],
            _ => [false, true].map(|is_late| Response::of(status, is_late)),
        };
        assert!(expected.contains(&judged), "the judge has {judged:?}");
    }

    /// Says whether the request counts in the endpoint's figures, and for its ejection.
    fn blame(&self) -> &'static str {
        let table = self.gateway.live.load();
        let service = table.service(&Name::new("s").unwrap()).unwrap();
        let Some(endpoint) = self.gateway.endpoints.endpoints(service).into_iter().next() else {
            return "";
        };
        match (
            self.gateway.endpoints.attempts(service, &endpoint.id).1,
            endpoint.exclusion,
        ) {
            (0, None) => "",
            (1, None) => ", counted",
            (1, Some(_)) => ", excluded",
            other => panic!("{other:?}"),
        }
    }
}
