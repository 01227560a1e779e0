//! An address on which a worker accepts connections, with its current listener and any pending
//! request to close it.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use raftgate_observe::Counter;
use raftgate_table::OpenListener;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};

use super::connection_count::CountedConnection;
use super::{Listener, ListenerOptions};

/// The state of one listening address in one worker.
#[derive(Debug)]
pub(crate) struct ListenerSlot {
    listener: RefCell<Rc<Listener>>,
    sockets: RefCell<Vec<TcpListener>>,
    close: Notify,
    /// A sender that is dropped once the socket is closed.
    closing: RefCell<Option<oneshot::Sender<()>>>,
    is_closed: Cell<bool>,
    /// The slot that has opened the address again after this one was closed.
    pub(crate) successor: OnceCell<Rc<ListenerSlot>>,
}

impl ListenerSlot {
    pub(crate) fn new(listener: Listener, sockets: Vec<std::net::TcpListener>) -> Rc<ListenerSlot> {
        let name = &listener.options.name;
        let report = |error: &io::Error| {
            tracing::error!(listener = name, %error, "cannot serve the listener");
        };
        let register = |socket| TcpListener::from_std(socket).inspect_err(report);
        let sockets = RefCell::new(sockets.into_iter().flat_map(register).collect());
        let listener = RefCell::new(Rc::new(listener));
        Rc::new(ListenerSlot {
            listener,
            sockets,
            close: Notify::new(),
            closing: RefCell::new(None),
            is_closed: Cell::new(false),
            successor: OnceCell::new(),
        })
    }

    /// Accepts a connection. The sockets take turns.
    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| {
            let mut sockets = self.sockets.borrow_mut();
            for _ in 0..sockets.len() {
                sockets.rotate_left(1);
                if let accepted @ Poll::Ready(_) = sockets[0].poll_accept(cx) {
                    return accepted;
                }
            }
            Poll::Pending
        })
        .await
    }

    pub(super) fn take_sockets(&self) -> Vec<TcpListener> {
        self.sockets.take()
    }

    pub(crate) fn copy_sockets(&self) -> Vec<io::Result<OwnedFd>> {
        self.sockets
            .borrow()
            .iter()
            .map(|socket| socket.as_fd().try_clone_to_owned())
            .collect()
    }

    /// Returns the listener that serves new connections.
    pub(crate) fn listener(&self) -> Rc<Listener> {
        Rc::clone(&self.listener.borrow())
    }

    /// Replaces the options for new connections.
    pub(crate) fn set(
        &self,
        options: ListenerOptions,
        sharing: Vec<ListenerOptions>,
        roles: &Arc<[OpenListener]>,
    ) {
        let replaced = self.listener().replaced_by(options, sharing, roles);
        self.listener.replace(Rc::new(replaced));
        // Wake the tasks that are waiting for room, because the limit may have been raised.
        self.listener().loads.notify_changed();
    }

    /// Stops accepting connections. `closed` is dropped once the socket is closed.
    pub(crate) fn close(&self, closed: oneshot::Sender<()>) {
        self.closing.replace(Some(closed));
        self.close.notify_one();
    }

    /// Waits until the socket should be closed.
    pub(crate) async fn is_to_close(&self) {
        self.close.notified().await;
    }

    pub(crate) fn note_closed(&self) {
        self.is_closed.set(true);
        drop(self.closing.take());
    }

    /// Returns true if the socket is closed and `worker` has no remaining connections on this
    /// address. The task of a UDP port may still need the slot.
    pub(crate) fn is_over(self: &Rc<Self>, worker: usize) -> bool {
        self.is_closed.get() && Rc::strong_count(self) == 1 && self.listener().loads.of(worker) == 0
    }

    /// Waits for room under the connection limit, and counts a new connection. Increments `delayed`
    /// if it has to wait.
    pub(crate) async fn room(&self, delayed: &Counter) -> CountedConnection {
        if let Some(load) = self.listener().add() {
            return load;
        }
        delayed.inc();
        let loads = self.listener().loads.clone();
        loop {
            let mut changed = pin!(loads.changed());
            // Register before checking, so that no change is missed.
            changed.as_mut().enable();
            if let Some(load) = self.listener().add() {
                return load;
            }
            changed.await;
        }
    }
}
