//! Checks the memory of a connection.

use http::Request;
use tokio::net::TcpStream;

use super::super::exchange;
use super::*;
use raftgate_upstream::ClientBody;

/// Returns the size of a function's return type.
fn size<A, B, C, D, E, R>(_function: impl FnOnce(A, B, C, D, E) -> R) -> usize {
    size_of::<R>()
}

fn size_of_exchange<R>(_function: impl FnOnce(Rc<Downstream>, Request<ClientBody>) -> R) -> usize {
    size_of::<R>()
}

fn size_of_secured<A, B, C, D, R>(_function: impl FnOnce(A, B, C, D) -> R) -> usize {
    size_of::<R>()
}

#[test]
fn a_connection_at_rest_is_small() {
    let task = size(serve::<TcpStream>);
    let exchange = size_of_exchange(exchange::serve);
    let own = size_of::<Downstream>();
    assert!(
        task + own <= 1536,
        "the task has {task} bytes and the connection {own}"
    );
    let secured = size_of_secured(crate::tls::serve);
    assert!(secured <= 2560, "{secured} bytes of a task with TLS");
    // A connection that is not resting keeps this memory between requests.
    assert!(exchange <= 5 * 1024, "{exchange} bytes of an exchange");
}
