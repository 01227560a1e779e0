//! Tests of the HTTP/1.1 client. `exchanges` and `sending` use sockets. `pieces` and `fuzz` feed
//! the parser directly, with the input split in various ways.

mod exchanges;
mod fuzz;
mod pieces;
mod sending;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use raftgate_config::Settings;
use raftgate_model::Name;
use raftgate_model::spec::Protocol;
use raftgate_observe::Counter;

use super::framing::{Content, Piece};
use super::incoming::Incoming;
use crate::addresses::{EndpointId, ResolvedEndpoint, Target};
use crate::body::budget::{Budgets, Payer};
use crate::endpoint::idle::IdleBudget;
use crate::endpoint::{Connects, Endpoint};

/// Creates an account with its own budgets, for the copy of a body.
fn account() -> Payer {
    Payer::of_node(&Arc::new(Budgets::new(Settings::default(), 0)))
}

/// Creates a plain-text endpoint with its own idle budget.
pub(super) fn endpoint(address: &str) -> Rc<Endpoint> {
    endpoint_of(IdleBudget::default(), address)
}

/// Creates a plain-text endpoint with the given idle budget.
pub(super) fn endpoint_of(budget: IdleBudget, address: &str) -> Rc<Endpoint> {
    let counter = || Counter::new("connects", "connects").unwrap();
    let id = EndpointId {
        address: address.into(),
        ip: None,
    };
    let target = Target::Address(address.parse().unwrap());
    Endpoint::new(
        &ResolvedEndpoint {
            id,
            target,
            weight: 1,
            priority: 0,
        },
        Protocol::Http1,
        None,
        &Rc::new(budget),
        &Connects {
            service: Name::new("s").unwrap(),
            opened: counter(),
            failed: counter(),
        },
        Arc::default(),
        None,
    )
}

/// The result of reading a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Read {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: Option<HeaderMap>,
    /// True if the body was read to its end.
    is_whole: bool,
    /// True if the connection can be reused.
    is_usable: bool,
    /// The number of interim responses.
    interim_count: usize,
}

/// Reads a response that arrives in `pieces`, after which the connection closes. Returns the error
/// text if there is no valid response.
pub(super) fn read<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    is_head_request: bool,
) -> Result<Read, String> {
    let mut incoming = Incoming::new();
    let mut interim_count = 0;
    let mut pieces = pieces.into_iter();
    let head = loop {
        let taken = incoming
            .take_head(HeaderMap::new, is_head_request, |_| interim_count += 1)
            .map_err(|error| error.to_string())?;
        match (taken, pieces.next()) {
            (Some(head), next) => {
                let mut rest = next.map(<[u8]>::to_vec).unwrap_or_default();
                pieces
                    .by_ref()
                    .for_each(|piece| rest.extend_from_slice(piece));
                break (head, rest);
            }
            (None, Some(piece)) => incoming.buffer.extend_from_slice(piece),
            (None, None) => return Err(incoming.end_of_head().to_string()),
        }
    };
    let (head, rest) = head;
    let mut read = Read {
        status: head.response.status().as_u16(),
        headers: head.response.headers().clone(),
        body: Vec::new(),
        trailers: None,
        is_whole: false,
        is_usable: false,
        interim_count,
    };
    let mut content = head.content;
    let mut rest = rest.chunks(7);
    loop {
        match content.next(&mut incoming.input) {
            Ok(Piece::Data(data)) => read.body.extend_from_slice(&data),
            Ok(Piece::Trailers(trailers)) => read.trailers = Some(trailers),
            Ok(Piece::End) => break,
            Ok(Piece::NeedsInput) => match rest.next() {
                Some(piece) => incoming.input = Bytes::copy_from_slice(piece),
                None if content.end().is_ok() => break,
                None => return Ok(read),
            },
            Err(_) => return Ok(read),
        }
    }
    assert!(content.is_done() && matches!(content, Content::Done));
    let is_all_read = incoming.input.is_empty() && rest.next().is_none();
    read.is_whole = true;
    read.is_usable = head.is_kept && is_all_read;
    Ok(read)
}
