//! Assigns each port of a Gateway its own port on the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::model::Timestamp;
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
