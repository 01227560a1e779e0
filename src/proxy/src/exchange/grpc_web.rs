//! Translates between gRPC-Web and gRPC. All phases between matching and finishing see a gRPC call.
//!
//! `tonic-web` wraps a whole service and needs bodies that are `Send`, so it does not fit here.

use std::cell::RefCell;
use std::io::{self, Read as _};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use flate2::read::{GzDecoder, ZlibDecoder};
use http::header::{
    ACCEPT, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, CONTENT_LENGTH, CONTENT_TYPE, TRAILER,
};
use http::{HeaderMap, HeaderValue, Method};
use http_body::{Body, Frame};
use raftgate_model::header_value;
use raftgate_model::web_call;
use raftgate_table::decision::{Decision, Ending};
use raftgate_table::{Matched, is_grpc};
use raftgate_upstream::ClientBody;

use super::Incoming;
use super::respond::streamed::Transform;

const GRPC: &str = "application/grpc";
/// The first byte of the message that has the trailers.
const TRAILERS_FLAG: u8 = 0x80;
/// The size of a compressed message, and of those that one piece inflates to.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The form of a browser's request to a service with `grpcWeb`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WebCall {
    Preflight,
    Binary,
    Text,
}

impl WebCall {
    /// Turns a request into a gRPC call, if its service wants that.
    pub(super) fn translate(
        matched: &Matched,
        decision: &Decision<'_>,
        request: &mut Incoming,
    ) -> Option<WebCall> {
        let is_wanted = match decision.target.filter(|_| !matched.rule.is_grpc()) {
            Some(target) => target.service.spec.translates_grpc_web,
            None => matched.snapshot.translates_grpc_web(&matched.rule),
        };
        if !is_wanted {
            return None;
        }
        if matches!(decision.ending, Ending::Preflight) {
            return Some(WebCall::Preflight);
        }
        let headers = &mut request.head.headers;
        let (is_text, rest) = web_call(&request.head.method, headers)?;
        let media_type = header_value(format!("{GRPC}{rest}")).ok()?;
        headers.insert(CONTENT_TYPE, media_type);
        headers.insert(
            "grpc-accept-encoding",
            HeaderValue::from_static("identity,gzip,deflate"),
        );
        let wants_text = headers
            .get(ACCEPT)
            .is_some_and(|types| types.as_bytes().starts_with(b"application/grpc-web-text"));
        if is_text && !request.body.is_end_stream() {
            headers.remove(CONTENT_LENGTH);
            let text = std::mem::replace(&mut request.body, ClientBody::Empty);
            request.body = ClientBody::adapted(Decoded {
                text,
                rest: Vec::new(),
            });
        }
        Some(if is_text || wants_text {
            WebCall::Text
        } else {
            WebCall::Binary
        })
    }

    /// Adapts the headers of a response. Returns true if its body must be encoded.
    pub(super) fn adapt(self, headers: &mut HeaderMap) -> bool {
        if headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
            let (name, names) = if self == WebCall::Preflight {
                (
                    ACCESS_CONTROL_ALLOW_HEADERS,
                    "content-type, grpc-timeout, x-grpc-web, x-user-agent",
                )
            } else {
                (
                    ACCESS_CONTROL_EXPOSE_HEADERS,
                    "grpc-status, grpc-message, grpc-status-details-bin",
                )
            };
            headers.append(name, HeaderValue::from_static(names));
        }
        if !is_grpc(&Method::POST, headers) {
            return false;
        }
        let form = if self == WebCall::Text {
            "-web-text"
        } else {
            "-web"
        };
        let media_type = [
            GRPC.as_bytes(),
            form.as_bytes(),
            &headers[CONTENT_TYPE].as_bytes()[GRPC.len()..],
        ]
        .concat();
        if let Ok(value) = header_value(media_type) {
            headers.insert(CONTENT_TYPE, value);
        }
        headers.remove(CONTENT_LENGTH);
        headers.remove(TRAILER);
        true
    }

    /// Encodes one frame of a response. Each is padded, so that no message waits for the next.
    pub(super) fn encode(self, frame: Frame<Bytes>) -> Frame<Bytes> {
        let data = frame.into_data().unwrap_or_else(|frame| {
            let lines = frame
                .trailers_ref()
                .into_iter()
                .flatten()
                .flat_map(|(name, value)| [name.as_ref(), &b":"[..], value.as_bytes(), b"\r\n"]);
            let block = Vec::from_iter(lines).concat();
            [
                &[TRAILERS_FLAG][..],
                &(block.len() as u32).to_be_bytes(),
                &block,
            ]
            .concat()
            .into()
        });
        Frame::data(if self == WebCall::Text {
            BASE64_STANDARD.encode(data).into()
        } else {
            data
        })
    }
}

/// Decompresses the messages of a response, which browsers' clients cannot do.
#[derive(Debug)]
pub(super) struct Inflater {
    is_gzip: bool,
    rest: BytesMut,
}

impl Inflater {
    /// Removes `grpc-encoding`, and returns the step that undoes it.
    pub(super) fn of(headers: &mut HeaderMap) -> Option<Rc<RefCell<Inflater>>> {
        headers
            .get("grpc-encoding")
            .filter(|coding| *coding == "gzip" || *coding == "deflate")?;
        let is_gzip = headers.remove("grpc-encoding")? == "gzip";
        Some(Rc::new(RefCell::new(Inflater {
            is_gzip,
            rest: BytesMut::new(),
        })))
    }
}

impl Transform for Inflater {
    fn pass(&mut self, data: Bytes, _: bool) -> io::Result<Bytes> {
        self.rest.extend_from_slice(&data);
        let mut plain = Vec::new();
        while let Some(&[flag, ref length @ ..]) = self.rest.first_chunk::<5>() {
            let length = u32::from_be_bytes(*length) as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            if self.rest.len() < 5 + length {
                break;
            }
            let packed = &self.rest.split_to(5 + length)[5..];
            let reader: &mut dyn io::Read = match flag {
                0 => &mut &*packed,
                _ if self.is_gzip => &mut GzDecoder::new(packed),
                _ => &mut ZlibDecoder::new(packed),
            };
            let start = plain.len();
            plain.extend([0; 5]);
            let length = reader
                .take(MESSAGE_BYTES_MAX as u64)
                .read_to_end(&mut plain)?;
            if plain.len() > MESSAGE_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            plain[start + 1..start + 5].copy_from_slice(&(length as u32).to_be_bytes());
        }
        Ok(plain.into())
    }

    fn held_bytes(&self) -> Option<usize> {
        None
    }
}

/// A request body without its Base64.
struct Decoded {
    text: ClientBody,
    /// The start of a group of four characters.
    rest: Vec<u8>,
}

/// Decodes and removes the whole groups of `text`, which may have padding after each message.
fn take_decoded(text: &mut Vec<u8>) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    for part in text
        .as_chunks::<4>()
        .0
        .split_inclusive(|group| group[3] == b'=')
    {
        BASE64_STANDARD
            .decode_vec(part.as_flattened(), &mut data)
            .ok()?;
    }
    text.drain(..text.len() / 4 * 4);
    Some(data)
}

impl Body for Decoded {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        loop {
            let data = match ready!(Pin::new(&mut self.text).poll_frame(cx)) {
                None if self.rest.is_empty() => return Poll::Ready(None),
                None | Some(Err(_)) => None,
                Some(Ok(frame)) => {
                    self.rest
                        .extend_from_slice(&frame.into_data().unwrap_or_default());
                    take_decoded(&mut self.rest)
                }
            };
            if data.as_ref().is_none_or(|data| !data.is_empty()) {
                return Poll::Ready(Some(
                    data.map(|data| Frame::data(data.into()))
                        .ok_or_else(|| h2::Reason::PROTOCOL_ERROR.into()),
                ));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.text.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_messages_are_inflated_in_any_pieces() {
        let mut packed = Vec::new();
        flate2::read::GzEncoder::new(&b"ab"[..], Default::default())
            .read_to_end(&mut packed)
            .unwrap();
        let body = [
            &[1, 0, 0, 0, packed.len() as u8][..],
            &packed,
            b"\0\0\0\0\x01c",
        ]
        .concat();
        for size in 1..=body.len() {
            let mut inflater = Inflater {
                is_gzip: true,
                rest: BytesMut::new(),
            };
            let plain = body
                .chunks(size)
                .flat_map(|piece| inflater.pass(piece.to_vec().into(), false).unwrap());
            assert_eq!(Vec::from_iter(plain), b"\0\0\0\0\x02ab\0\0\0\0\x01c");
        }
    }

    #[test]
    fn padded_messages_are_decoded_in_parts_of_any_size() {
        let text = ["a", "bcd", "ef", "ghij"]
            .map(|part| BASE64_STANDARD.encode(part))
            .concat();
        for size in 1..=text.len() {
            let mut rest = Vec::new();
            let parts = text.as_bytes().chunks(size).flat_map(|part| {
                rest.extend(part);
                take_decoded(&mut rest).unwrap()
            });
            assert_eq!(Vec::from_iter(parts), b"abcdefghij");
        }
        assert_eq!(take_decoded(&mut b"****".to_vec()), None);
    }
}
