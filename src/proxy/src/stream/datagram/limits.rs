//! Bounds the flows of an address, a listener and the node.
//!
//! A sender's address can be forged, so refusing new flows at a limit would let a flood lock everybody out. A new flow
//! displaces the oldest one that is not yet established instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use raftgate_base::descriptors;
use raftgate_model::Name;
use raftgate_model::spec::client_network;
use raftgate_table::troubles::Event;

use super::Port;
use super::flow::Flow;
use crate::listener::connection_count::CountedConnection;
use crate::listener::per_address_limit::Permit;
use crate::stream::record::Ending;

/// The number of flows at all listeners of the node.
#[derive(Debug, Default)]
pub(crate) struct NodeCount {
    open: AtomicUsize,
    max: OnceLock<usize>,
}

/// The guards that count one flow until they are dropped.
pub(super) struct Permits {
    node: Arc<NodeCount>,
    _of_listener: (CountedConnection, Option<Permit>),
}

impl Drop for Permits {
    fn drop(&mut self) {
        self.node.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The flows of one socket that a new flow may displace, by the order of their arrival.
#[derive(Default)]
pub(super) struct Displaceable {
    all: BTreeMap<u64, Rc<Flow>>,
    by_network: BTreeSet<(IpAddr, u64)>,
    arrivals: u64,
    /// Whether `status` has learned of a limit since the last sweep.
    pub(super) is_reported: bool,
}

fn network_of(flow: &Flow) -> IpAddr {
    client_network(flow.ends.client.ip().to_canonical())
}

impl Displaceable {
    pub(super) fn insert(&mut self, flow: &Rc<Flow>) {
        self.arrivals += 1;
        flow.arrival.set(Some(self.arrivals));
        self.all.insert(self.arrivals, Rc::clone(flow));
        self.by_network.insert((network_of(flow), self.arrivals));
    }

    pub(super) fn remove(&mut self, flow: &Flow) {
        if let Some(arrival) = flow.arrival.take() {
            self.all.remove(&arrival);
            self.by_network.remove(&(network_of(flow), arrival));
        }
    }

    fn oldest(&self, network: Option<IpAddr>) -> Option<Rc<Flow>> {
        let arrival = match network {
            Some(network) => {
                &self
                    .by_network
                    .range((network, 0)..=(network, u64::MAX))
                    .next()?
                    .1
            }
            None => self.all.keys().next()?,
        };
        self.all.get(arrival).cloned()
    }
}

/// Counts a new flow, and displaces others if that is necessary and allowed.
pub(super) fn admit(port: &Rc<Port>, flow: &Flow) -> Result<Permits, Ending> {
    let node = &port.worker.udp.count;
    loop {
        let (limit, crowded, network) = match port
            .slot
            .listener()
            .admit(flow.ends.client.ip().to_canonical())
        {
            Ok(of_listener) => {
                let permits = Permits {
                    node: Arc::clone(node),
                    _of_listener: of_listener,
                };
                if node.open.fetch_add(1, Ordering::Relaxed)
                    < *node.max.get_or_init(descriptors::flows_max)
                {
                    return Ok(permits);
                }
                let crowded = port
                    .worker
                    .udp
                    .open()
                    .into_iter()
                    .max_by_key(|own| own.displaceable.borrow().all.len());
                (
                    "the node's limit on open files or its range of local ports",
                    crowded,
                    None,
                )
            }
            Err("per_address") => (
                "its `connectionsPerAddressMax`",
                None,
                Some(network_of(flow)),
            ),
            Err(_) => ("its `connectionsMax`", None, None),
        };
        report(port, limit);
        let crowded = crowded.as_ref().unwrap_or(port);
        let oldest = crowded.displaceable.borrow().oldest(network);
        oldest
            .ok_or(Ending::Limited)?
            .end(crowded, Ending::Displaced);
    }
}

fn report(port: &Port, limit: &str) {
    if !std::mem::replace(&mut port.displaceable.borrow_mut().is_reported, true)
        && let Ok(name) = Name::new(&port.slot.listener().options.name.to_ascii_lowercase())
    {
        port.worker
            .live
            .troubles()
            .note(Event::FlowLimit, &name, limit.to_owned());
    }
}
