//! Supports request targets that contain an unescaped `"`, `<`, `>` or backtick, as sent by
//! `curl -g`.
//!
//! h2 would reset the stream for such a request. These characters are therefore replaced in the
//! HEADERS frame before h2 reads it, and the escaped target is set on the request after h2 has
//! accepted it. Each substitute has a Huffman code of the same length as the original character, so
//! neither the frame nor the dynamic table changes size. A `:path` that extends into a CONTINUATION
//! frame is passed to h2 unchanged.
//!
//! Non-ASCII characters are escaped in the same way, but need no substitute.

use bytes::{Bytes, BytesMut};
use http::Uri;
use http::uri::PathAndQuery;
use raftgate_model::path;
use tokio::io::ReadBuf;

use crate::connection::huffman;

/// Returns the substitute for a character that h2 may reject.
pub(in super::super) fn substitute(character: u8) -> Option<u8> {
    match character {
        b'"' => Some(b'!'),
        b'>' => Some(b'#'),
        b'<' | b'`' => Some(b'{'),
        _ => None,
    }
}

/// Returns the escaped target for a `:path` literal, together with a copy of the literal that
/// contains the substitutes. Returns `None` if the literal is also invalid for another reason.
#[cold]
pub(super) fn rewrite(literal: &[u8], is_coded: bool) -> Option<(PathAndQuery, Vec<u8>)> {
    let mut text = if is_coded {
        huffman::decode(literal)?
    } else {
        literal.to_vec()
    };
    let escaped = escape(&mut text)?;
    let patched = if is_coded {
        huffman::encode(&text)
    } else {
        text
    };
    Some((escaped, patched))
}

/// Returns the escaped target for a `:path`, and puts the substitutes into `text`.
#[cold]
pub(in super::super) fn escape(text: &mut [u8]) -> Option<PathAndQuery> {
    let mut escaped = Vec::with_capacity(text.len());
    let mut is_query = false;
    for character in text {
        is_query |= *character == b'?';
        match substitute(*character).filter(|_| !is_query || *character != b'`') {
            Some(other) => escaped.extend(path::escape(std::mem::replace(character, other))),
            None if character.is_ascii() => escaped.push(*character),
            None => escaped.extend(path::escape(*character)),
        }
    }
    PathAndQuery::try_from(escaped).ok()
}

/// Returns `uri` with the escaped target in place of the target that h2 read.
pub(super) fn restore(uri: &Uri, escaped: &PathAndQuery) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(escaped.clone());
    Uri::from_parts(parts).ok()
}

/// A same-length replacement for part of a frame's payload.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Patch {
    pub(super) bytes: Vec<u8>,
    /// The number of payload bytes after the replaced part.
    pub(super) following: usize,
}

/// The state for patching received bytes. The payload of a HEADERS frame is withheld until it is
/// complete, since h2 would wait for the whole payload anyway.
#[derive(Debug, Default)]
pub(super) struct Patcher {
    /// The pending patches, each paired with the end offset of its frame within the last read.
    patches: Vec<(usize, Box<Patch>)>,
    withheld: BytesMut,
    /// Patched bytes that did not fit into h2's buffer.
    ready: Bytes,
}

impl Patcher {
    pub(super) fn add(&mut self, frame_end: usize, patch: Box<Patch>) {
        self.patches.push((frame_end, patch));
    }

    /// Patches the last read, which begins at `start` in `buffer`. Withholds the last `incomplete`
    /// bytes received so far.
    pub(super) fn apply(&mut self, buffer: &mut ReadBuf<'_>, start: usize, incomplete: usize) {
        if self.patches.is_empty() && self.withheld.is_empty() && incomplete == 0 {
            return;
        }
        let earlier = self.withheld.len();
        self.withheld.extend_from_slice(&buffer.filled()[start..]);
        buffer.set_filled(start);
        for (frame_end, patch) in self.patches.drain(..) {
            let end = earlier + frame_end - patch.following;
            self.withheld[end - patch.bytes.len()..end].copy_from_slice(&patch.bytes);
        }
        self.ready = match incomplete {
            0 => std::mem::take(&mut self.withheld),
            _ => self.withheld.split_to(self.withheld.len() - incomplete),
        }
        .freeze();
        self.flush(buffer);
    }

    /// Moves patched bytes to `buffer`. Returns false if there are none.
    pub(super) fn flush(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        if self.ready.is_empty() {
            return false;
        }
        buffer.put_slice(
            &self
                .ready
                .split_to(self.ready.len().min(buffer.remaining())),
        );
        true
    }
}
