//! Checks the paths that a rule with `literalPath` passes on, with their dot segments and backslashes.

use raftgate_model::folding::readings;
use raftgate_model::path::{has_dot_segment, literal};

use super::{Decision, Facts, Target};
use crate::{AttachedPolicy, Matched, RequestView};

/// Returns true if the dot segments of a path lead above the root.
fn climbs(path: &str) -> bool {
    let depth = path
        .split('/')
        .try_fold(0_usize, |depth, segment| match segment {
            "" | "." => Some(depth),
            ".." => depth.checked_sub(1),
            _ => Some(depth + 1),
        });
    depth.is_none()
}

impl Matched {
    pub(super) fn has_literal_path(&self) -> bool {
        self.rule.rule.has_literal_path()
    }

    /// Returns true if the path as sent, and each of its readings, has this rule and these policies.
    #[cold]
    pub(super) fn keeps_all_readings(
        &self,
        request: &RequestView<'_>,
        facts: &Facts<'_>,
        decision: &Decision<'_>,
    ) -> bool {
        let Ok(sent) = literal(facts.sent_path.unwrap_or(request.path)) else {
            return false;
        };
        if !has_dot_segment(&sent) && !sent.contains("%5C") {
            return true;
        }
        // These would decide on another path than the backend gets.
        let reads_path = |policy: &AttachedPolicy| {
            policy
                .spec()
                .and_then(|spec| spec.script.as_ref())
                .is_some()
                || policy
                    .spec()
                    .is_some_and(|spec| spec.external_auth.is_some())
        };
        let has_files = |target: Target<'_>| target.service.spec.files.is_some();
        if decision.policies.iter().any(reads_path) || decision.target.is_some_and(has_files) {
            return false;
        }
        let policies =
            |request: &RequestView<'_>| self.policies_for(request, facts, decision.target.as_ref());
        let stays = |path: &str| {
            let read = RequestView { path, ..*request };
            let rule = self.snapshot.rule_for(self.routes, &read);
            !climbs(path)
                && rule.is_some_and(|rule| std::ptr::eq(rule, &*self.rule))
                && policies(&read) == policies(request)
        };
        self.bypass(&RequestView {
            path: &sent,
            ..*request
        })
        .is_none()
            && [&sent, request.path].into_iter().all(|path| {
                readings(path).is_some_and(|all| all.iter().all(|reading| stays(&reading.path)))
            })
    }
}
