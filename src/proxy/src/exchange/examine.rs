//! The matching phase for a table whose rules test the client's address or the body.
//!
//! These facts become [computed headers](Subject), which stay in the request until its decision is made. A body is
//! read before any guard has run, so it has a limit, a deadline and a budget.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;
use http::HeaderMap;
use http::header::EXPECT;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use raftgate_base::{memory, time};
use raftgate_model::spec::{Subject, client_network};
use raftgate_table::body::{BodyRefusal, WantedFields};
use raftgate_table::policy::client_address;
use raftgate_table::{Matched, Snapshot};
use raftgate_upstream::ClientBody;

use super::admit::Admitted;
use super::forward::within;
use super::{Exchange, Incoming};
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;

/// The time within which a body must arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the budget if there is enough memory, and the divisor of the memory limit otherwise.
const BUDGET_BYTES: u64 = 256 * 1024 * 1024;
const MEMORY_DIVISOR: u64 = 8;
/// The number of shares in the budget. An address can use one, and the last one is reserved for short bodies.
const SHARES: u64 = 4;
const SHORT_BYTES_MAX: u64 = 64 * 1024;

/// The memory for the bodies that a node has read before their guards.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    share_bytes: u64,
    /// The bytes of all clients, and of each.
    used: Mutex<(u64, HashMap<IpAddr, u64>)>,
}

impl Default for BodyBudget {
    fn default() -> BodyBudget {
        BodyBudget {
            share_bytes: memory::at_most(BUDGET_BYTES, MEMORY_DIVISOR) / SHARES,
            used: Mutex::default(),
        }
    }
}

/// The part of the budget that one body uses, until it is dropped.
struct Claim {
    budget: Arc<BodyBudget>,
    client: IpAddr,
    bytes: u64,
}

impl Claim {
    /// Returns false if there is no room.
    fn grow(&mut self, bytes: u64) -> bool {
        let share = self.budget.share_bytes;
        let (total, clients) = &mut *self.budget.used.lock();
        let own = clients.entry(self.client).or_default();
        let shares = SHARES - u64::from(self.bytes + bytes > SHORT_BYTES_MAX);
        let fits = *own + bytes <= share && *total + bytes <= share * shares;
        if fits {
            for count in [own, total, &mut self.bytes] {
                *count += bytes;
            }
        }
        fits
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let (total, clients) = &mut *self.budget.used.lock();
        *total -= self.bytes;
        let left = clients.remove(&self.client).unwrap_or_default() - self.bytes;
        clients.extend((left > 0).then_some((self.client, left)));
    }
}

/// A body whose start or whole has been read already.
struct Replay {
    frames: VecDeque<Frame<Bytes>>,
    claim: Option<Claim>,
    rest: ClientBody,
    /// Whether the client has declared the length.
    has_length: bool,
    /// Whether `rest` has failed. It would look complete if it were read again.
    is_broken: bool,
}

impl Body for Replay {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.claim = None;
        match self.frames.pop_front() {
            Some(frame) => Poll::Ready(Some(Ok(frame))),
            None if self.is_broken => Poll::Ready(Some(Err(h2::Reason::CANCEL.into()))),
            None => Pin::new(&mut self.rest)
                .poll_frame(cx)
                .map_err(|_| h2::Reason::CANCEL.into()),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && !self.is_broken && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let read: usize = self
            .frames
            .iter()
            .filter_map(Frame::data_ref)
            .map(Bytes::len)
            .sum();
        let rest = self.rest.size_hint().exact().filter(|_| self.has_length);
        rest.map_or_else(SizeHint::new, |rest| {
            SizeHint::with_exact(rest + read as u64)
        })
    }
}

impl Replay {
    /// Reads the whole body into `bytes`, or only its start if it is multipart.
    async fn fill(
        &mut self,
        exchange: &Exchange<'_>,
        headers: &HeaderMap,
        bytes_max: u64,
        bytes: &mut BytesMut,
    ) -> Result<(), ProxyError> {
        while let Some(frame) = self.rest.frame().await {
            exchange.connection.note_progress();
            let frame = frame.map_err(|error| {
                self.is_broken = true;
                ProxyError::body_unread(&error)
            })?;
            let Some(data) = frame.data_ref() else {
                self.frames.push_back(frame);
                continue;
            };
            bytes.extend_from_slice(data);
            if !self
                .claim
                .as_mut()
                .is_some_and(|claim| claim.grow(data.len() as u64))
            {
                return Err(ProxyError::no_room_for_body());
            }
            if WantedFields::is_multipart(headers, bytes) {
                return Ok(());
            }
            if bytes.len() as u64 + self.rest.size_hint().lower() > bytes_max {
                return Err(ProxyError::of_body(BodyRefusal::TooLarge));
            }
        }
        self.rest = ClientBody::Empty;
        Ok(())
    }
}

impl Exchange<'_> {
    /// Computes the headers that the rules of `table` need, and then finds the rule.
    #[cold]
    #[inline(never)]
    pub(super) fn examine<'a>(
        &'a mut self,
        mut table: Arc<Snapshot>,
        request: &'a mut Incoming,
        admitted: &'a Admitted<'_>,
    ) -> LocalBoxFuture<'a, Result<Matched, ProxyError>> {
        Box::pin(async move {
            self.carried.has_computed_headers = true;
            let client = client_address(&request.head.headers, &admitted.options.trusted_proxies);
            Subject::describe(
                &mut request.head.headers,
                client,
                !request.body.is_end_stream(),
            );
            let wanted = |table: &Snapshot, request: &Incoming| {
                let view = admitted.view(&request.head);
                WantedFields::of(
                    table,
                    admitted.routes(),
                    &view,
                    admitted.options.body_bytes_max,
                )
            };
            let mut read = Ok(());
            if let Some(fields) = wanted(&table, request) {
                let start = time::now();
                read = self.read_fields(request, &fields, client).await;
                self.record.note_buffered_upload(start);
                // A slow client must not keep the guards of an old table. Further fields need no wait.
                table = self.connection.worker().live.load();
                if let Some(further) = wanted(&table, request).filter(|_| read.is_ok()) {
                    read = self.read_fields(request, &further, client).await;
                }
            }
            let matched = self.find_rule(table, &request.head, admitted)?;
            // Only a trial may have needed the fields, and its refusals must not reach other requests.
            if matched.lacks_fields(&request.head.headers) {
                read?;
            }
            Ok(matched)
        })
    }

    /// Adds the headers of the wanted fields. Even after an error, the request has its whole body.
    async fn read_fields(
        &self,
        request: &mut Incoming,
        wanted: &WantedFields,
        client: Option<IpAddr>,
    ) -> Result<(), ProxyError> {
        let headers = &mut request.head.headers;
        WantedFields::check_coding(headers).map_err(ProxyError::of_body)?;
        // Reading the body sends `100 Continue`, so no backend is asked for it.
        request.present = request.present.without(HeaderSet::EXPECT);
        headers.remove(EXPECT);
        let budget = Arc::clone(&self.connection.worker().body_budget);
        let bytes_max = wanted.bytes_max().min(budget.share_bytes / 2);
        let client = client_network(client.unwrap_or(self.connection.peer()));
        let mut body = Replay {
            frames: VecDeque::new(),
            is_broken: false,
            claim: Some(Claim {
                budget,
                client,
                bytes: 0,
            }),
            has_length: request.body.size_hint().exact().is_some(),
            rest: std::mem::replace(&mut request.body, ClientBody::Empty),
        };
        let mut bytes = BytesMut::new();
        let deadline = Some(time::now() + TIMEOUT);
        let filled = within(
            self.connection,
            deadline,
            pin!(body.fill(self, headers, bytes_max, &mut bytes)),
        )
        .await;
        let filled = filled.unwrap_or_else(|| Err(ProxyError::request_timeout()));
        let result =
            filled.and_then(|()| wanted.read(headers, &bytes).map_err(ProxyError::of_body));
        if !bytes.is_empty() {
            body.frames.push_front(Frame::data(bytes.freeze()));
        }
        request.body = ClientBody::adapted(body);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_share_and_short_bodies_have_a_reserve() {
        let share = 1 << 20;
        let budget = Arc::new(BodyBudget {
            share_bytes: share,
            used: Mutex::default(),
        });
        let claim = |client: u8, bytes| {
            let mut claim = Claim {
                budget: Arc::clone(&budget),
                client: [10, 0, 0, client].into(),
                bytes: 0,
            };
            claim.grow(bytes).then_some(claim)
        };
        let first = claim(1, share).unwrap();
        assert!(claim(1, 1).is_none());
        let others = [claim(2, share).unwrap(), claim(3, share).unwrap()];
        assert!(claim(4, SHORT_BYTES_MAX + 1).is_none());
        assert!(claim(4, SHORT_BYTES_MAX).is_some());
        drop(first);
        assert!(claim(1, share).is_some());
        drop(others);
        assert_eq!(*budget.used.lock(), (0, HashMap::new()));
    }
}
