//! Passes the bodies of a call to a model through their [scanners](crate::message::tokens).

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flate2::write::GzDecoder;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use hyper::body::{Body, Frame, SizeHint};
use raftgate_upstream::ClientBody;

use crate::exchange::Incoming;
use crate::exchange::respond::streamed::Transform;
use crate::message::tokens::{ADDED_BYTES, Prompt, TokenScanner, hide_added_event};

/// The length from which an unfinished event cannot be the one with the usage.
const EVENT_BYTES_MAX: usize = 8 * 1024;

/// Makes a request's body pass the returned scanner.
pub(super) fn read_prompt(request: &mut Incoming, asks: bool) -> Rc<RefCell<Prompt>> {
    let prompt = Rc::<RefCell<Prompt>>::default();
    let coding = request.head.headers.get(CONTENT_ENCODING);
    prompt.borrow_mut().is_compressed = coding.is_some_and(|coding| coding != "identity");
    if !request.body.is_end_stream() {
        let inner = std::mem::replace(&mut request.body, ClientBody::Empty);
        let length = inner.size_hint().exact().filter(|_| asks);
        if let Some(length) = length {
            request
                .head
                .headers
                .insert(CONTENT_LENGTH, (length + ADDED_BYTES as u64).into());
        }
        let body = PromptBody {
            inner,
            prompt: Rc::clone(&prompt),
            asks,
            padding: length.map_or(0, |_| ADDED_BYTES),
        };
        request.body = ClientBody::adapted(body);
    }
    prompt
}

struct PromptBody {
    inner: ClientBody,
    prompt: Rc<RefCell<Prompt>>,
    asks: bool,
    /// The declared bytes that have not been added yet.
    padding: usize,
}

impl Body for PromptBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.padding > 0 && self.inner.size_hint().exact() == Some(0) {
            return Poll::Ready(Some(Ok(Frame::data(
                " ".repeat(std::mem::take(&mut self.padding)).into(),
            ))));
        }
        let frame = ready!(
            Pin::new(&mut self.inner)
                .poll_frame(cx)
                .map_err(|_| h2::Reason::CANCEL)?
        );
        let frame = frame
            .map(|frame| frame.map_data(|data| self.prompt.borrow_mut().pass(data, self.asks)));
        if self.prompt.borrow().has_asked {
            self.padding = 0;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.padding == 0 && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let length = self.inner.size_hint().exact();
        length.map_or_else(SizeHint::new, |length| {
            SizeHint::with_exact(length + self.padding as u64)
        })
    }
}

/// The reader of a successful response.
#[derive(Debug)]
pub(in crate::exchange) enum TokenReader {
    Plain(TokenScanner),
    Gzip(Box<GzDecoder<TokenScanner>>),
    /// A stream whose client has not asked for the usage, with its unfinished event.
    Hiding(TokenScanner, Vec<u8>),
}

impl TokenReader {
    pub(super) fn of(headers: &HeaderMap, hides_usage: bool) -> TokenReader {
        let scanner = TokenScanner::of(
            headers
                .get(CONTENT_TYPE)
                .map_or(&[], |media| media.as_bytes()),
        );
        match headers.get(CONTENT_ENCODING) {
            Some(coding) if coding == "gzip" => {
                TokenReader::Gzip(Box::new(GzDecoder::new(scanner)))
            }
            _ if hides_usage => TokenReader::Hiding(scanner, Vec::new()),
            _ => TokenReader::Plain(scanner),
        }
    }

    pub(super) fn scanner(&self) -> &TokenScanner {
        match self {
            TokenReader::Plain(scanner) | TokenReader::Hiding(scanner, _) => scanner,
            TokenReader::Gzip(decoder) => decoder.get_ref(),
        }
    }
}

impl Transform for TokenReader {
    fn pass(&mut self, data: Bytes, is_last: bool) -> io::Result<Bytes> {
        match self {
            TokenReader::Plain(scanner) => scanner.scan(&data),
            // An error leads to an estimate.
            TokenReader::Gzip(decoder) => {
                _ = decoder.write_all(&data).and_then(|()| decoder.flush())
            }
            TokenReader::Hiding(scanner, rest) => {
                scanner.scan(&data);
                let mut lines = [&rest[..], &data].concat();
                let end = hide_added_event(&mut lines);
                *rest = if is_last || lines.len() - end > EVENT_BYTES_MAX {
                    Vec::new()
                } else {
                    lines.split_off(end)
                };
                return Ok(lines.into());
            }
        }
        Ok(data)
    }

    fn held_bytes(&self) -> Option<usize> {
        Some(if let TokenReader::Hiding(_, rest) = self {
            rest.len()
        } else {
            0
        })
    }
}
