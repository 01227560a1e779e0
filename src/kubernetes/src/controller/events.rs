//! Reports the findings of each Ingress in one Event, because its status has no conditions.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use itertools::Itertools as _;
use serde_json::json;
use tokio::time::Instant;

use crate::ingress::Verdict;
use crate::server::{Call, Id, ObjectKind, Store};
use crate::translation::{Translation, digest};

/// The time after which Events are written again. The API server keeps them for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
const MESSAGE_CHARS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Events {
    /// The message of each Event, and its time.
    reported: BTreeMap<Id, (String, SystemTime)>,
    repeat_at: Option<Instant>,
}

impl Events {
    /// Returns the Events that are about to expire.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Id> {
        if now < *self.repeat_at.get_or_insert(now + REPEAT_INTERVAL) {
            return Vec::new();
        }
        self.repeat_at = None;
        std::mem::take(&mut self.reported).into_keys().collect()
    }

    /// Returns the write of an Event, whose ID has the name of its Ingress. It is the same until the findings change.
    pub(super) fn call(
        &mut self,
        id: &Id,
        translation: &Translation,
        store: &Store,
    ) -> Option<Call> {
        let ingress = store
            .get(&Id {
                kind: ObjectKind::Ingress,
                ..id.clone()
            })
            .filter(|it| translation.ingresses.contains(&it.id))?;
        let findings = translation.ingresses.findings(&ingress.id);
        let (kind, reason) = match findings.last().map(|it| it.verdict) {
            Some(Verdict::Refused) => ("Warning", "Refused"),
            Some(Verdict::Differs) => ("Warning", "Differs"),
            Some(Verdict::Unchanged) => ("Warning", "Served"),
            None => self.reported.get(id).map(|_| ("Normal", "Served"))?,
        };
        let all = findings.iter().rev().map(|it| &it.message).join(". ");
        let message = if all.is_empty() {
            "all paths are served as written".to_owned()
        } else {
            all.chars().take(MESSAGE_CHARS_MAX).collect()
        };
        let known = self.reported.get(id).filter(|(known, _)| *known == message);
        let at = known.map_or_else(SystemTime::now, |(_, at)| *at);
        let time = humantime::format_rfc3339_seconds(at).to_string();
        let uid = &ingress.metadata.uid;
        let name = format!(
            "raftgate.{}",
            digest(&format!("{uid}{}", translation.settings.cluster_label))
        );
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": id.namespace},
            "involvedObject": {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "namespace": id.namespace, "name": id.name, "uid": uid},
            "source": {"component": "raftgate"},
            "type": kind,
            "reason": reason,
            "message": message,
            "firstTimestamp": time,
            "lastTimestamp": time,
        });
        self.reported.insert(id.clone(), (message, at));
        Some(Call::apply(&store.path(&Id { name, ..id.clone() }), &event))
    }
}
