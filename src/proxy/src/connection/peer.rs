//! The facts about a client that its connection and all its streams share.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;

use http::HeaderValue;
use raftgate_model::header_value;

use crate::listener::Listener;
use crate::tls::Secured;
use crate::worker::Worker;

/// The client information shared by all exchanges on a connection.
#[derive(Debug)]
pub(super) struct Peer {
    /// The settings that have replaced `listener` during the handshake.
    pub(super) newer: RefCell<Option<Rc<Listener>>>,
    pub(super) worker: Rc<Worker>,
    pub(super) listener: Rc<Listener>,
    pub(super) address: IpAddr,
    pub(super) is_trusted: bool,
    pub(super) forwarded_for: HeaderValue,
    /// The TLS session details, or `None` for cleartext.
    pub(super) secured: Option<Secured>,
    /// Whether the client has been counted as a browser that was offered HTTP/3.
    pub(super) is_offered: Cell<bool>,
    /// Whether the judge still has to learn if the connection gets as far as a request.
    pub(super) is_new: Cell<bool>,
}

impl Peer {
    pub(super) fn new(
        worker: &Rc<Worker>,
        listener: &Rc<Listener>,
        address: IpAddr,
        secured: Option<Secured>,
    ) -> Option<Rc<Peer>> {
        let forwarded_for = header_value(address.to_string()).ok()?;
        let is_trusted = listener.options.trusts(address);
        let worker = Rc::clone(worker);
        let listener = Rc::clone(listener);
        Some(Rc::new(Peer {
            worker,
            listener,
            address,
            is_trusted,
            forwarded_for,
            secured,
            newer: RefCell::default(),
            is_offered: Cell::new(false),
            is_new: Cell::new(false),
        }))
    }
}
