//! Assigns each port of a Gateway its own port on the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::SystemTime;

use raftgate_model::Timestamp;
use serde::{Deserialize, Serialize};

use crate::server::Id;

/// The seconds for which a port is not reused, because a load balancer may still send to it.
const QUARANTINE: i64 = 600;

/// The assignments by `NAMESPACE/GATEWAY:PORT`. They are stored as a status document.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ports(BTreeMap<String, Assignment>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Assignment {
    port: u16,
    /// The Unix time since which the Gateway no longer has the port.
    #[serde(skip_serializing_if = "Option::is_none")]
    released_at: Option<i64>,
}

/// One pass over all Gateways. The ports that it does not claim are released when it is dropped.
pub(super) struct Claims<'a> {
    ports: &'a mut Ports,
    claimed: BTreeSet<String>,
    now: i64,
}

impl Ports {
    pub(super) fn claims(&mut self) -> Claims<'_> {
        let now = Timestamp::of(SystemTime::now()).seconds();
        self.0
            .retain(|_, it| it.released_at.is_none_or(|at| now < at + QUARANTINE));
        Claims {
            ports: self,
            claimed: BTreeSet::new(),
            now,
        }
    }
}

impl Claims<'_> {
    /// Keeps all ports of a Gateway, because its Service still sends to them.
    pub(super) fn keep(&mut self, gateway: &Id) {
        let start = format!("{}/{}:", gateway.namespace, gateway.name);
        let own = self
            .ports
            .0
            .iter_mut()
            .filter(|(key, _)| key.starts_with(&start));
        for (key, assignment) in own {
            assignment.released_at = None;
            self.claimed.insert(key.clone());
        }
    }

    /// Returns the port to bind, or `None` if `range` is used up.
    pub(super) fn claim(
        &mut self,
        gateway: &Id,
        port: u16,
        range: &RangeInclusive<u16>,
    ) -> Option<u16> {
        let key = format!("{}/{}:{port}", gateway.namespace, gateway.name);
        let all = &mut self.ports.0;
        let kept = all
            .get(&key)
            .map(|it| it.port)
            .filter(|it| range.contains(it));
        let port = kept.or_else(|| {
            let used: BTreeSet<u16> = all.values().map(|it| it.port).collect();
            range.clone().find(|it| !used.contains(it))
        })?;
        all.insert(
            key.clone(),
            Assignment {
                port,
                released_at: None,
            },
        );
        self.claimed.insert(key);
        Some(port)
    }
}

impl Drop for Claims<'_> {
    fn drop(&mut self) {
        for (_, unclaimed) in self
            .ports
            .0
            .iter_mut()
            .filter(|(key, _)| !self.claimed.contains(*key))
        {
            unclaimed.released_at.get_or_insert(self.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::server::ObjectKind;

    #[test]
    fn a_port_is_reused_after_ten_minutes_and_kept_only_within_the_range() {
        let now = Timestamp::of(SystemTime::now()).seconds();
        let stored = json!({
            "shop/recent:80": {"port": 1, "releasedAt": now - 540},
            "shop/old:80": {"port": 2, "releasedAt": now - 600},
            "shop/deleted:80": {"port": 3},
            "shop/edge:80": {"port": 9},
        });
        let mut ports = Ports::deserialize(stored).unwrap();
        let edge = Id::new(ObjectKind::Gateway, "shop", "edge");
        assert_eq!(ports.claims().claim(&edge, 80, &(1..=3)), Some(2));
        let released = |key: &str| ports.0[key].released_at;
        assert_eq!(released("shop/edge:80"), None);
        assert_eq!(released("shop/recent:80"), Some(now - 540));
        assert!(released("shop/deleted:80") >= Some(now));
    }
}
