//! Bounds the flows of an address, a listener and the node.
//!
//! A sender's address can be forged, so refusing new flows at a limit would let a flood lock everybody out. A new flow
//! displaces another instead, which [`Crowd`](super::crowd::Crowd) chooses.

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

pub(super) fn network_of(flow: &Flow) -> IpAddr {
    client_network(flow.ends.client.ip().to_canonical())
}

/// Counts a new flow, and displaces others if that is necessary and allowed.
pub(super) fn admit(port: &Rc<Port>, flow: &Flow) -> Result<Permits, Ending> {
    let node = &port.worker.udp.count;
    loop {
        let (limit, crowded, is_own_limit) = match port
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
                    .max_by_key(|own| own.crowd.borrow().count());
                (
                    "the node's limit on open files or its range of local ports",
                    crowded,
                    false,
                )
            }
            Err("per_address") => ("its `connectionsPerAddressMax`", None, true),
            Err(_) => ("its `connectionsMax`", None, false),
        };
        report(port, limit);
        let crowded = crowded.as_ref().unwrap_or(port);
        let displaced = if is_own_limit {
            crowded.crowd.borrow().oldest_new(network_of(flow)).cloned()
        } else {
            crowded
                .crowd
                .borrow()
                .displaced_by(network_of(flow))
                .cloned()
        };
        displaced
            .ok_or(Ending::Limited)?
            .end(crowded, Ending::Displaced);
    }
}

fn report(port: &Port, limit: &str) {
    if !port.is_limit_reported.replace(true)
        && let Ok(name) = Name::new(&port.slot.listener().options.name.to_ascii_lowercase())
    {
        port.worker
            .live
            .troubles()
            .note(Event::FlowLimit, &name, limit.to_owned());
    }
}
