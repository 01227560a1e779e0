//! The matching phase for a table whose rules test the client's address or the body.
//!
//! These facts become [computed headers](Subject), which stay in the request until its decision is made. A body is
//! read before any guard has run, so it has a limit, a deadline and a budget.
//!
//! A request gets its group in a trial before the fields that only the trial needs are read. Other requests therefore
//! never wait for them, and a request that stalls meanwhile counts against the trial.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::header::EXPECT;
use http_body::Body as _;
use raftgate_base::time;
use raftgate_model::spec::Subject;
use raftgate_table::body::{BodyFormat, BodyRefusal, FoundFields, WantedFields};
use raftgate_table::policy::client_address;
use raftgate_table::{Matched, Snapshot};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{BodyError, ClientBody, Payer, RequestBody, Shortage};
use tokio::task::{spawn_blocking, spawn_local, yield_now};

use super::admit::Admitted;
use super::failover::as_received;
use super::find_rule::body_bytes_max;
use super::forward::within;
use super::{Exchange, Incoming};
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;

/// The time within which a body must arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The size up to which a worker parses a body itself. That takes it less than half a millisecond.
const INLINE_BYTES_MAX: usize = 32 * 1024;
/// The number of a body's pieces, each of up to 64 KiB, that a worker receives before it serves other requests.
const PIECES_PER_TURN: usize = 4;

impl Exchange<'_> {
    /// Computes the headers that the rules of `table` need, and then finds the rule.
    #[cold]
    #[inline(never)]
    pub(super) fn examine<'a>(
        &'a mut self,
        table: Arc<Snapshot>,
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
            let (table, mut read) = self.read_for(table, request, admitted, client).await;
            let mut matched = self.find_rule(table, &request.head, admitted)?;
            if read.is_ok() && matched.lacks_fields(&request.head.headers) {
                let table;
                (table, read) = self
                    .read_for(matched.snapshot, request, admitted, client)
                    .await;
                matched = self.find_rule_again(table, &request.head, admitted)?;
            }
            let limit = body_bytes_max(&matched, admitted).unwrap_or(u64::MAX);
            match read {
                // The rule that needed the fields may be absent from the request's table.
                Err(error) if matched.lacks_fields(&request.head.headers) => Err(error),
                Ok(bytes) if bytes > limit => Err(ProxyError::of_body(BodyRefusal::TooLarge)),
                _ => Ok(matched),
            }
        })
    }

    /// Reads the fields that `table` needs. Returns the version of that table in which to match, which is the current
    /// table if its trial has ended meanwhile, and the result of [`Exchange::read_fields`].
    async fn read_for(
        &mut self,
        table: Arc<Snapshot>,
        request: &mut Incoming,
        admitted: &Admitted<'_>,
        client: Option<IpAddr>,
    ) -> (Arc<Snapshot>, Result<u64, ProxyError>) {
        let wanted = |table: &Snapshot, request: &Incoming| {
            let view = admitted.view(&request.head);
            WantedFields::of(
                table,
                admitted.routes(),
                &view,
                admitted.options.body_bytes_max,
            )
        };
        let Some(fields) = wanted(&table, request) else {
            return (table, Ok(0));
        };
        let start = time::now();
        let mut read = self.read_fields(request, fields, client).await;
        self.record.note_buffered_upload(start);
        // A slow client must not keep the guards of an old table. Further fields need no wait.
        let live = self.connection.worker().live.load();
        let mut trials = live.trial_tables().iter();
        let own = trials.find(|tried| Some(tried.trial.id) == table.trial());
        let table = Arc::clone(own.map_or(&live, |tried| &tried.table));
        if let Some(further) = wanted(&table, request).filter(|_| read.is_ok()) {
            read = self.read_fields(request, further, client).await;
        }
        (table, read)
    }

    /// Adds the headers of the wanted fields, and returns the [decompressed size](FoundFields::decompressed_bytes).
    /// Even after an error, the request has its whole body.
    async fn read_fields(
        &self,
        request: &mut Incoming,
        mut wanted: WantedFields,
        client: Option<IpAddr>,
    ) -> Result<u64, ProxyError> {
        let headers = &mut request.head.headers;
        let format = BodyFormat::of(headers).map_err(ProxyError::of_body)?;
        let budgets = &self.connection.worker().budgets;
        wanted.limit_to(budgets.matched_bytes_max());
        let bytes_max = wanted.bytes_max();
        let account = Payer::of_client(budgets, client.unwrap_or(self.connection.peer()));
        // Only the start of a multipart body is read.
        let declared = Some(request.body.size_hint().lower()).filter(|_| !format.may_be_multipart);
        if declared.is_some_and(|bytes| bytes > bytes_max) {
            return Err(ProxyError::of_body(BodyRefusal::TooLarge));
        }
        // Reading the body sends `100 Continue`, so no backend is asked for it.
        request.present = request.present.without(HeaderSet::EXPECT);
        headers.remove(EXPECT);
        let original = std::mem::replace(&mut request.body, ClientBody::Empty);
        // The trailers are filtered when the request is prepared.
        let body = RequestBody::new(original, || Trailers::OfHead, None);
        let body = body.for_matching(account.clone());

        let reading = async {
            let mut is_too_large = false;
            let mut is_enough = |start: &[u8], length_min| {
                self.connection.note_progress();
                let is_multipart = format.is_multipart(start);
                is_too_large = !is_multipart && length_min > bytes_max;
                is_multipart || is_too_large
            };
            match receive(&body, &mut is_enough).await {
                Ok(None) if is_too_large => Err(ProxyError::of_body(BodyRefusal::TooLarge)),
                Ok(None) => find_fields(wanted, format, body.matched_pieces(), &account)
                    .await
                    .and_then(|found| {
                        let bytes = found.decompressed_bytes;
                        found.add_to(headers).map(|()| bytes)
                    })
                    .map_err(ProxyError::of_body),
                Ok(Some(_)) => Err(ProxyError::no_room_for_body()),
                Err(BodyError::Broken(error)) => Err(ProxyError::body_unread(&error)),
                Err(_) => Err(ProxyError::body_broken(None)),
            }
        };
        let deadline = Some(time::now() + TIMEOUT);
        let result = within(self.connection, deadline, pin!(reading)).await;
        request.body = as_received(body);
        result.unwrap_or_else(|| Err(ProxyError::request_timeout()))
    }
}

/// Works like [`RequestBody::poll_buffer_until`], but lets the worker serve others while a fast client sends.
async fn receive(
    body: &RequestBody,
    mut is_enough: impl FnMut(&[u8], u64) -> bool,
) -> Result<Option<Shortage>, BodyError> {
    loop {
        let mut pieces = 0;
        let mut is_done = false;
        let mut stops = |start: &[u8], length_min| {
            pieces += 1;
            is_done = is_enough(start, length_min);
            is_done || pieces == PIECES_PER_TURN
        };
        let shortage = poll_fn(|cx| body.poll_buffer_until(cx, &mut stops)).await?;
        if is_done || pieces < PIECES_PER_TURN {
            return Ok(shortage);
        }
        // hyper would poll a plain yield again before the worker has looked at its other sockets.
        drop(spawn_local(yield_now()).await);
    }
}

/// Finds the fields in a body. A long or compressed one is read on another thread, in its client's turn.
async fn find_fields(
    wanted: WantedFields,
    format: BodyFormat,
    pieces: Vec<Bytes>,
    account: &Payer,
) -> Result<FoundFields, BodyRefusal> {
    if let Some(start) = pieces.first().filter(|start| format.is_multipart(start)) {
        return wanted.read(format, start);
    }
    let length: usize = pieces.iter().map(Bytes::len).sum();
    let read = move || wanted.read(format, &pieces.concat());
    if length <= INLINE_BYTES_MAX && !format.is_compressed() {
        return read();
    }
    let turn = account.turn_to_parse().await;
    let task = spawn_blocking(move || (read(), drop(turn)).0);
    task.await.unwrap_or(Err(BodyRefusal::Invalid))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http::HeaderMap;
    use raftgate_config::Settings;
    use raftgate_upstream::Budgets;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_while_a_fast_client_sends() {
        let budgets = Arc::new(Budgets::new(Settings::default(), 0));
        let frames = (0..100).map(|_| Ok(http_body::Frame::data(Bytes::from_static(b"a"))));
        let frames = http_body_util::StreamBody::new(futures_util::stream::iter(frames));
        let body = RequestBody::new(ClientBody::adapted(frames), || Trailers::OfHead, None);
        let body = body.for_matching(Payer::of_client(&budgets, [10, 0, 0, 1].into()));
        let test = async {
            let mut receiving = pin!(receive(&body, |_, _| false));
            assert!((0..16).all(|_| receiving.as_mut().now_or_never().is_none()));
            assert_eq!(body.matched_pieces().concat().len(), PIECES_PER_TURN);
            assert!(receiving.await.unwrap().is_none());
            assert_eq!(body.matched_pieces().concat().len(), 100);
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn a_worker_parses_only_short_plain_bodies_itself() {
        let budgets = Arc::new(Budgets::new(Settings::default(), 0));
        let account = Payer::of_client(&budgets, [10, 0, 0, 1].into());
        let _turn = account.turn_to_parse().await;
        for (coding, length, is_inline) in [
            ("identity", INLINE_BYTES_MAX, true),
            ("identity", INLINE_BYTES_MAX + 1, false),
            ("gzip", 20, false),
        ] {
            let header = (http::header::CONTENT_ENCODING, coding.parse().unwrap());
            let format = BodyFormat::of(&HeaderMap::from_iter([header])).unwrap();
            let pieces = vec![vec![b' '; length].into()];
            let found = find_fields(WantedFields::default(), format, pieces, &account);
            assert_eq!(found.now_or_never().is_some(), is_inline, "{length}");
        }
    }
}
