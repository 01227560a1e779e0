//! The properties of one exchange. Each returns the situation that it has found, or its violation.

use std::slice;
use std::sync::Arc;

use futures_util::FutureExt as _;
use itertools::Itertools as _;
use raftgate_checks::impact::{Comparison, Effect};
use raftgate_checks::witness::{Class, Finding, Findings};
use raftgate_model::spec::Guard;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::decision::{Decision, Ending, Facts, Obstacle};
use raftgate_table::policy::{CheckedStep, Checks, Question, Section, explain_passed};
use raftgate_table::samples::{Amount, ResponseOrigin, Shape};
use raftgate_table::{AcceptedRoutes, AttachedPolicy, Matched, Snapshot};
use serde_json::{Value, json};

use super::request::{Observed, Outcome, Request, STRANGER};
use crate::tests::gateway::{field, status};

type Checked = Result<&'static str, String>;

pub(super) struct Edit<'a> {
    pub(super) old: &'a Arc<Snapshot>,
    pub(super) key: ResourceKey,
    pub(super) findings: &'a Findings,
}

pub(super) struct Exchange<'a> {
    pub(super) table: &'a Arc<Snapshot>,
    pub(super) documents: &'a [(Kind, &'a str, Value)],
    pub(super) request: &'a Request,
    pub(super) observed: &'a Observed,
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

/// Returns true if a policy's document has a guard against the stranger.
fn refuses_stranger(policy: &Value) -> bool {
    let sections = ["addresses", "respond", "externalAuth", "access", "script"];
    let needs_caller =
        policy["authentication"].is_object() && policy["authentication"]["anonymous"] != true;
    policy["enabled"] != false
        && (needs_caller || sections.iter().any(|name| policy[name].is_object()))
}

/// Returns true if a place covers a path as a lenient backend reads it. It shares no code with the product.
fn covers(place: &Value, host: &str, path: &str) -> bool {
    let path = format!(
        "{}/",
        path.to_lowercase().replace("//", "/").replace("/b/..;", "")
    );
    let has_path = |list| texts(&place[list]).any(|prefix| path.starts_with(&format!("{prefix}/")));
    let has_host =
        texts(&place["hostnames"]).any(|pattern| host.ends_with(pattern.trim_start_matches('*')));
    (has_host || place["hostnames"].is_null())
        && (has_path("paths") || place["paths"].is_null())
        && !has_path("exceptPaths")
}

impl Exchange<'_> {
    fn header(&self, name: &str) -> Option<&str> {
        field(&self.observed.response, name).filter(|_| self.observed.outcome == Outcome::Reached)
    }

    /// Returns the host and the path that the backend has recorded.
    fn received(&self) -> Option<(&str, &str)> {
        self.header("x-host")
            .zip(self.header("x-target")?.split('?').next())
    }

    fn document(&self, name: &str) -> &Value {
        self.documents
            .iter()
            .find(|document| document.1 == name)
            .map_or(&Value::Null, |document| &document.2)
    }

    fn matched(&self) -> Option<Matched> {
        self.table.find(&self.request.view(self.table))
    }

    fn decisions<'m>(&self, matched: &'m Matched) -> Vec<Decision<'m>> {
        let choices = matched.resolve_all(&self.request.view(self.table), &Facts::default());
        choices
            .into_iter()
            .flat_map(|choice| choice.decisions)
            .collect()
    }

    fn is_weighted(&self, table: &Arc<Snapshot>) -> bool {
        table
            .find(&self.request.view(table))
            .is_some_and(|matched| matched.rule.rule.backend_refs.len() > 1)
    }

    /// Checks that the proxy did what `explain` describes for one of the possible backends.
    pub(super) fn explanation(&self) -> Checked {
        let Some(matched) = self.matched() else {
            return (self.observed.outcome == Outcome::Own(404))
                .then_some("explain agrees")
                .ok_or("no rule matches".to_owned());
        };
        let decisions = self.decisions(&matched);
        let results = decisions
            .iter()
            .filter_map(|decision| self.explains(&matched, decision));
        results.min().ok_or_else(|| {
            format!(
                "explain says {:?}",
                decisions
                    .iter()
                    .map(|decision| &decision.ending)
                    .collect_vec()
            )
        })
    }

    /// Returns the verdicts of `explain` on a chain of policies.
    fn steps(&self, matched: &Matched, chain: &[AttachedPolicy]) -> Vec<CheckedStep> {
        let question = Question {
            method: &self.request.method,
            headers: &self.request.headers,
            query: self.request.query,
            host: self.request.host,
            matched,
            client: self.request.address().parse().ok(),
            certificate: None,
            consumers: self.table.consumers(),
        };
        let (steps, _) = explain_passed(chain, &question, &Checks::default(), true)
            .now_or_never()
            .unwrap();
        steps
    }

    fn explains(&self, matched: &Matched, decision: &Decision<'_>) -> Option<&'static str> {
        let Request { host, path, .. } = self.request;
        let chain = if decision.meets_guards {
            &decision.policies[..]
        } else {
            &[]
        };
        let steps = self.steps(matched, chain);
        let refusal = steps
            .iter()
            .find(|step| String::from(step.verdict.clone()).starts_with("refuses"))
            .map(|step| {
                let guard = match step.section {
                    None => return 500,
                    Some(Section::Respond) => Guard::Respond,
                    Some(Section::Authentication) => Guard::Authentication,
                    Some(_) => return 403,
                };
                let sections = chain[step.policy].spec().unwrap();
                sections.status(guard).unwrap().as_u16()
            });
        let outcome = &self.observed.outcome;
        let agrees = match (refusal, &decision.ending, &decision.target) {
            (Some(status), ..) => *outcome == Outcome::Own(status),
            (_, Ending::Refused(obstacle), _) => {
                *outcome == Outcome::Own(obstacle.status().as_u16())
            }
            (_, Ending::Preflight, _) => *outcome == Outcome::Own(204),
            (_, Ending::Files(_), _) => *outcome == Outcome::Reached && self.received().is_none(),
            (_, Ending::Endpoints, Some(target)) if *outcome == Outcome::Own(503) => {
                target.service.endpoints().is_empty()
            }
            (_, Ending::Endpoints, Some(target)) => {
                let expected = (
                    if target.fixes_host() {
                        self.header("x-host").unwrap_or_default()
                    } else {
                        matched.host_for(Some(target)).unwrap_or(host)
                    },
                    &*matched.path_for(target, path),
                );
                self.header("x-service") == Some(target.service.id.name.as_str())
                    && self.received() == Some(expected)
            }
            _ => matches!(outcome, Outcome::Redirected(_)),
        };
        if steps
            .iter()
            .any(|step| String::from(step.verdict.clone()).starts_with("not asked"))
        {
            return (agrees || *outcome == Outcome::Own(403))
                .then_some("explain is unknown, because a service decides");
        }
        // The admin API runs the script, which refuses exactly the stranger.
        let is_scripted = refusal.is_none()
            && self.request.caller == STRANGER
            && !self.table.scripts(chain).is_empty();
        (agrees || (is_scripted && *outcome == Outcome::Own(403))).then_some("explain agrees")
    }

    /// Checks that the prediction from the request's shape names exactly the harm that it has suffered.
    pub(super) fn prediction(&self, edit: &Edit<'_>, before: &Observed) -> Checked {
        let view = self.request.view(edit.old);
        let mut shape = Shape::of_request(
            edit.old,
            AcceptedRoutes::All,
            &view,
            edit.old.find(&view).as_ref(),
        );
        shape.status = status(&before.response);
        shape.source = ResponseOrigin::Gateway;
        let samples = [(
            shape,
            Amount {
                requests: 1.0,
                samples: 1.0,
            },
        )];
        let lines = Comparison::new(edit.old, self.table, slice::from_ref(&edit.key))
            .assess(&samples, |_| true)
            .lines;
        let has = |test: fn(&Effect) -> bool| lines.iter().any(|line| test(&line.effect));
        let after = &self.observed.outcome;
        let has_failed = after.is_error() || matches!(after, Outcome::Redirected(_));
        let is_harmed = has_failed && !before.outcome.is_error() && before.outcome != *after;
        let is_hit = |observed: &Observed| observed.response.contains("raftgate; hit");
        let predicts_harm =
            has(|effect| effect.is_harm() && !matches!(effect, Effect::Restricted(_)));
        Ok(match (predicts_harm, is_harmed) {
            _ if has(|effect| matches!(effect, Effect::Unknown(..))) => {
                "prediction is unknown, because a fact is not kept"
            }
            (true, _) if has_failed => "prediction of harm",
            (false, _)
                if has(|effect| matches!(effect, Effect::Guarded(_) | Effect::Restricted(_))) =>
            {
                "prediction is unknown, because a guard has changed"
            }
            (false, false) => "prediction of no harm",
            _ if self.is_weighted(edit.old) || self.is_weighted(self.table) => {
                "prediction of a share"
            }
            _ if (is_hit(self.observed)
                && has(|effect| matches!(effect, Effect::NoEndpoints(_))))
                || (is_hit(before) && self.lacked_endpoints(edit, before)) =>
            {
                "prediction for an empty cache"
            }
            _ => {
                return Err(format!(
                    "the prediction is {:?}",
                    lines.iter().map(|line| &line.effect).collect_vec()
                ));
            }
        })
    }

    fn lacked_endpoints(&self, edit: &Edit<'_>, before: &Observed) -> bool {
        edit.old.services().any(|service| {
            field(&before.response, "x-service") == Some(service.id.name.as_str())
                && service.endpoints().is_empty()
        })
    }

    /// Checks that the stranger reaches no backend in the place of a guard, unless the rule is exempt.
    pub(super) fn places(&self) -> Checked {
        let Some(matched) = self.matched().filter(|_| self.request.caller == STRANGER) else {
            return Ok("");
        };
        let route = self.document(matched.rule.route.as_str());
        let service = self.document(self.header("x-service").unwrap_or("files"));
        let has_filter = |policy: Value| {
            route["rules"][0]["filters"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|filter| filter["policy"] == policy)
        };
        let applies = |(_, name, policy): &&(Kind, &str, Value)| {
            let is_attached = policy["listeners"].is_array()
                || has_filter(json!({"name": name}))
                || texts(&route["policies"])
                    .chain(texts(&service["policies"]))
                    .contains(name);
            let mut targets = self
                .received()
                .into_iter()
                .chain([(self.request.host, self.request.path)]);
            refuses_stranger(policy)
                && is_attached
                && !has_filter(json!({"name": name, "enabled": false}))
                && targets.any(|(host, path)| covers(&policy["appliesTo"], host, path))
        };
        match self.documents.iter().find(applies) {
            Some((_, name, _)) if self.observed.outcome == Outcome::Reached => {
                Err(format!("it has skipped {name}"))
            }
            found => Ok(found.map_or("", |_| "covered")),
        }
    }

    /// Checks that a backend gets no other credential than its own.
    pub(super) fn credentials(&self) -> Checked {
        let is_passed_on = self.matched().is_some_and(|matched| {
            matched
                .rule
                .rule
                .backend_refs
                .iter()
                .all(|backend| backend.name.as_str() == "s0")
        });
        match self.header("x-service").zip(self.header("x-secret")) {
            Some(("s1", "" | "s1")) if is_passed_on => Ok("fallback"),
            None if self.observed.response.contains("grpc-web") => Ok("gRPC-Web"),
            None | Some((_, "")) => Ok(""),
            Some((service, secret)) if service == secret => Ok("credential"),
            Some((service, secret)) => Err(format!("{service} has got the credential of {secret}")),
        }
    }

    fn has_opened(&self, before: &Observed) -> bool {
        self.request.caller == STRANGER
            && before.is_refused()
            && self.observed.outcome == Outcome::Reached
    }

    /// Returns true if the request's route or service has, in all places, each guard that the gRPC
    /// route and its service apply to this call.
    fn meets_guards_of_calls(&self) -> bool {
        let Some((matched, service)) = self.matched().zip(self.header("x-service")) else {
            return false;
        };
        let own =
            [matched.rule.route.as_str(), service].map(|name| &self.document(name)["policies"]);
        let calls = self.document("calls");
        let of_service = calls["rules"][0]["backendRefs"][0]["name"].as_str();
        let of_service = of_service.map(|name| &self.document(name)["policies"]);
        let guards_call = |policy: &Value| {
            refuses_stranger(policy)
                && covers(&policy["appliesTo"], self.request.host, self.request.path)
        };
        let mut guards = texts(&calls["policies"])
            .chain(of_service.into_iter().flat_map(texts))
            .filter(|name| guards_call(self.document(name)))
            .peekable();
        guards.peek().is_some()
            && guards.all(|name| {
                self.document(name)["appliesTo"].is_null()
                    && own.into_iter().flat_map(texts).contains(name)
            })
    }

    /// Returns the policies of a decision that refuse the request, each with the route that has it.
    fn refusers(&self, matched: &Matched, decision: &Decision<'_>) -> Vec<(Name, Name)> {
        if let Some(Obstacle::GuardedCall(rule, policy)) = decision.obstacle() {
            return vec![(policy.clone(), rule.route.clone())];
        }
        let steps = self.steps(matched, &decision.policies);
        let refuses = |(index, attached): &(usize, &AttachedPolicy)| {
            let has_verdict = |start| {
                let mut own = steps.iter().filter(|step| step.policy == *index);
                own.any(|step| String::from(step.verdict.clone()).starts_with(start))
            };
            // The authorization service and the script refuse exactly the stranger.
            let has_script = !self.table.scripts(slice::from_ref(attached)).is_empty();
            has_verdict("refuses")
                || (self.request.caller == STRANGER && (has_verdict("not asked") || has_script))
        };
        let refusing = decision.policies.iter().enumerate().filter(refuses);
        refusing
            .map(|(_, attached)| (attached.name.clone(), matched.rule.route.clone()))
            .collect()
    }

    /// Returns true if the edited service has gained its first endpoint, and only its fallback had refused the
    /// request. That guard has never applied to the service's own endpoints, which can appear without a revision.
    fn has_found_endpoint(&self, edit: &Edit<'_>, former: &Exchange<'_>) -> bool {
        let Some(old) = former.matched() else {
            return false;
        };
        let decisions = former.decisions(&old);
        let has_refused = |decision| !former.refusers(&old, decision).is_empty();
        let is_empty = |decision: &Decision<'_>| {
            let service = decision.target.map(|target| target.service);
            service.is_some_and(|service| {
                service.id.name == edit.key.name && service.endpoints().is_empty()
            })
        };
        let Some(index) = decisions.iter().position(is_empty) else {
            return false;
        };
        let (passed, fallbacks) = decisions.split_at(index + 1);
        self.header("x-service") == Some(edit.key.name.as_str())
            && !passed.iter().any(has_refused)
            && fallbacks.iter().any(has_refused)
    }

    /// Returns true if an edit of the files has found one, whose policies are the same as before. The
    /// refusal was then that of the fallback, and no table knows which files exist.
    fn has_found_file(&self, edit: &Edit<'_>, former: &Exchange<'_>) -> bool {
        let Some((old, new)) = former.matched().zip(self.matched()) else {
            return false;
        };
        let before = former.decisions(&old);
        let after = self.decisions(&new);
        let ([files, fallbacks @ ..], [found, ..]) = (&before[..], &after[..]) else {
            return false;
        };
        let has_refused = |decision| !former.refusers(&old, decision).is_empty();
        edit.key.name.as_str() == "files"
            && self.observed.is_file()
            && matches!(files.ending, Ending::Files(_))
            && files.policies == found.policies
            && !has_refused(files)
            && fallbacks.iter().any(has_refused)
    }

    /// Returns true if only policies that admit anonymous callers have refused the request, because of
    /// its invalid credential. They guard nothing, as the caller could have omitted that credential.
    fn had_only_optional_authentication(&self, former: &Exchange<'_>) -> bool {
        let Some(old) = former.matched() else {
            return false;
        };
        let decisions = former.decisions(&old);
        let refusers = decisions
            .iter()
            .flat_map(|decision| former.refusers(&old, decision));
        let policies = refusers
            .map(|(policy, _)| self.document(policy.as_str()))
            .collect_vec();
        let is_optional = |policy: &&Value| {
            policy["authentication"]["anonymous"] == true && !refuses_stranger(policy)
        };
        self.request.caller != STRANGER
            && former.observed.outcome == Outcome::Own(401)
            && !policies.is_empty()
            && policies.iter().all(is_optional)
    }

    /// Returns true if a finding names the rule that now takes the request, a policy that has refused
    /// the request, and the route that had this policy. Its own request is only an example.
    fn is_described_by(&self, finding: &Finding, former: &Exchange<'_>) -> bool {
        let Some((old, new)) = former.matched().zip(self.matched()) else {
            return false;
        };
        let decisions = former.decisions(&old);
        let mut refusers = decisions
            .iter()
            .filter(|decision| former.explains(&old, decision).is_some())
            .flat_map(|decision| former.refusers(&old, decision));
        finding.open.name == new.rule.route.as_str()
            && finding.rule == new.rule.rule_index
            && refusers.any(|(policy, route)| {
                finding.policy == policy && finding.guarded.name == route.as_str()
            })
    }

    /// Checks that a request which a guard has refused, and which now gets through, was reported.
    pub(super) fn loss(&self, edit: &Edit<'_>, before: &Observed) -> Checked {
        let former = Exchange {
            table: edit.old,
            observed: before,
            ..*self
        };
        let was_call = before.response.contains("only with gRPC");
        // A call is refused only on its way to the guarded backend.
        let has_left = was_call && self.received().is_none();
        // The edit of a policy or a consumer is meant to admit its callers.
        let has_gained = !matches!(edit.key.kind, Kind::Policy | Kind::Consumer)
            && before.is_refused()
            && self.observed.outcome == Outcome::Reached;
        if !(self.has_opened(before) || has_gained) || has_left || self.is_weighted(edit.old) {
            return Ok("");
        }
        let is_reported = edit.findings.all.iter().any(|finding| {
            finding.is_new
                && (finding.class == Class::Loss || finding.class.is_hole())
                && self.is_described_by(finding, &former)
        });
        if is_reported {
            Ok("loss")
        } else if was_call && !self.has_opened(before) && self.meets_guards_of_calls() {
            // Once the guards of the gRPC route apply to it, they admit the same callers as before.
            Ok("call with the same guards")
        } else if self.has_found_file(edit, &former) {
            Ok("found file")
        } else if self.has_found_endpoint(edit, &former) {
            Ok("found endpoint")
        } else if self.had_only_optional_authentication(&former) {
            Ok("optional authentication")
        } else {
            Err(format!(
                "no hole and no loss describes the request: {:?}",
                edit.findings.all
            ))
        }
    }

    /// Checks that an open template or expression which takes a request from a guarded rule for the same
    /// backend is a hole, if it also matches paths outside that rule.
    pub(super) fn hole(&self, edit: &Edit<'_>, before: &Observed) -> Checked {
        let both = edit
            .old
            .find(&self.request.view(edit.old))
            .zip(self.matched());
        let Some((guarded, open)) = both.filter(|(guarded, _)| {
            self.has_opened(before)
                && guarded.rule.route != edit.key.name
                && !self.request.path.contains("Cart")
        }) else {
            return Ok("");
        };
        let [guarded_path, open_path] =
            [&guarded, &open].map(|matched| matched.route_match().path.value.as_str());
        let is_wider = guarded_path.starts_with("/a")
            && ["/{x}/b", "/[ab]/b", "/.*/[ac]"].contains(&open_path);
        let is_plain = |matched: &Matched| {
            self.document(matched.rule.route.as_str())["rules"][0]["filters"].is_null()
        };
        let is_same = guarded.rule.rule.backend_refs == open.rule.rule.backend_refs
            && !self.is_weighted(edit.old);
        if !(is_wider && is_same && is_plain(&open) && open.rule.listeners().is_empty()) {
            return Ok("");
        }
        let is_reported = edit.findings.all.iter().any(|finding| {
            finding.class.is_hole()
                && finding.open.name == open.rule.route.as_str()
                && finding.guarded.name == guarded.rule.route.as_str()
        });
        is_reported
            .then_some("hole")
            .ok_or("no hole between these two routes was reported".to_owned())
    }

    /// Checks that no caller gets another's response, unless it is shared and the key has no credential.
    /// The cache must also keep the parameters that the rule matches or sets.
    pub(super) fn privacy(&self, is_shared: bool) -> Checked {
        let Some((owner, matched)) = self.header("x-made-for").zip(self.matched()) else {
            return Ok("");
        };
        let route = self.document(matched.rule.route.as_str()).to_string();
        for (setting, parameter) in [
            ("queryModifier", "status=published"),
            ("queryParams", "q=1"),
        ] {
            if route.contains(setting) && !self.header("x-target").unwrap().contains(parameter) {
                return Err(format!("the backend did not get {parameter}"));
            }
        }
        let decisions = self.decisions(&matched);
        let own = decisions.iter().find(|decision| {
            decision
                .target
                .map(|target| target.service.id.name.as_str())
                == self.header("x-service")
        });
        let cache = own.and_then(|decision| self.table.cache_of(&decision.policies));
        let tells_apart = cache.is_some_and(|(_, settings)| !settings.key.keyed_headers.is_empty());
        match owner {
            "anybody" => Ok(""),
            _ if owner == self.request.caller => Ok(if tells_apart && is_shared {
                "own copy"
            } else {
                ""
            }),
            _ if is_shared && !tells_apart => Ok("shared"),
            _ => Err(format!("the response was made for {owner}")),
        }
    }
}
