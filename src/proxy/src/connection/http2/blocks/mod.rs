//! Inspects a client's header blocks for problems that h2 does not report.
//!
//! h2 silently strips a fragment from `:path`, drops pseudo-headers and oversized fields from
//! trailers, and responds to oversized request headers by itself. This module finds these cases by
//! reading the same frames as h2.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use h2::Reason;
use http::uri::PathAndQuery;
use raftgate_upstream::wire::frames::flag::{END_HEADERS, PADDED, PRIORITY};
use raftgate_upstream::wire::frames::kind::{CONTINUATION, DATA, HEADERS};
use raftgate_upstream::wire::frames::{FrameHead, Frames, Part, stream_of};
use tokio::io::ReadBuf;

use super::super::super::framing::{
    FIELDS_MAX, FramingError, HEAD_LONG, TRAILERS_FIELDS, TRAILERS_LONG,
};
use super::super::io::PREFACE;
use super::hpack::{Outline, Reader};
use super::raw_target::{Patch, Patcher};
use crate::connection::flood_limit::FloodLimit;

/// The size of the priority fields that precede the block in a HEADERS frame.
const PRIORITY_BYTES: usize = 5;
/// The size from which a DATA frame suggests an upload.
const UPLOAD_FRAME_BYTES: usize = 1_000;
/// The maximum number of unclaimed notes. A note is never claimed if h2 refuses its stream.
const NOTES_MAX: usize = 256;
/// The maximum size of a block, as a multiple of the header limit. h2 fails once the decoded
/// headers reach four times the limit, and Huffman coding can expand one byte to four.
const BLOCK_SIZE_FACTOR_MAX: usize = 16;

/// The problems in a connection's frames that h2 does not report: malformed header blocks (RFC 9113
/// 8.1.1), and reasons to close the connection.
#[derive(Debug, Default)]
pub(super) struct Findings {
    notes: RefCell<Vec<Note>>,
    /// The escaped targets of requests that h2 has not returned yet, in stream order.
    targets: RefCell<VecDeque<(u32, Rc<PathAndQuery>)>>,
    /// Whether the inspection has lost track of the connection and cannot check further frames.
    is_exhausted: Cell<bool>,
    /// The size of all DATA frames that the client has sent.
    pub(super) body_bytes: Cell<usize>,
    /// Whether the client has sent a large DATA frame.
    pub(super) has_upload: Cell<bool>,
    /// The reason to close the connection, if h2 would keep it open.
    end: Cell<Option<Reason>>,
    /// The number of rapidly reset requests not yet charged to the flood limit.
    rapid_resets: Cell<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Note {
    stream: u32,
    is_head: bool,
}

impl Findings {
    /// Returns true if the request headers of `stream` are malformed, and removes the note.
    pub(super) fn take_head(&self, stream: u32) -> bool {
        self.take(Note {
            stream,
            is_head: true,
        })
    }

    /// Returns true if the trailers of `stream` are malformed, and removes the note.
    pub(super) fn take_trailers(&self, stream: u32) -> bool {
        self.take(Note {
            stream,
            is_head: false,
        })
    }

    /// Returns the escaped target of `stream` if h2 was given a substitute target. Discards the
    /// targets of earlier streams, because h2 has refused those streams.
    pub(super) fn take_target(&self, stream: u32) -> Option<Rc<PathAndQuery>> {
        let mut targets = self.targets.borrow_mut();
        let mut up_to = std::iter::from_fn(|| targets.pop_front_if(|(other, _)| *other <= stream));
        up_to
            .find(|(other, _)| *other == stream)
            .map(|(_, target)| target)
    }

    /// Returns true if the connection must close because further frames cannot be checked.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.get()
    }

    /// Returns the reason to close the connection, if any: too many frames without payload, or DATA
    /// on a stream that was never opened.
    pub(super) fn end(&self) -> Option<Reason> {
        self.end.get()
    }

    /// Records that the client reset a request right after sending it.
    pub(super) fn note_cancelled(&self) {
        self.rapid_resets.set(self.rapid_resets.get() + 1);
    }

    /// Removes the notes of a finished stream.
    pub(super) fn forget(&self, stream: u32) {
        self.notes.borrow_mut().retain(|note| note.stream != stream);
    }

    fn take(&self, note: Note) -> bool {
        let mut notes = self.notes.borrow_mut();
        let found = notes.iter().position(|other| *other == note);
        found.map(|index| notes.swap_remove(index)).is_some()
    }

    fn note(&self, note: Note) {
        let mut notes = self.notes.borrow_mut();
        notes.push(note);
        if notes.len() == NOTES_MAX {
            self.lose();
        }
    }

    fn note_target(&self, stream: u32, target: Rc<PathAndQuery>) {
        let mut targets = self.targets.borrow_mut();
        targets.push_back((stream, target));
        if targets.len() == NOTES_MAX {
            self.lose();
        }
    }

    fn lose(&self) {
        self.is_exhausted.set(true);
    }
}

/// An inspector for received frames, which may be split at any byte.
#[derive(Debug)]
pub(in super::super) struct Blocks {
    frames: Frames,
    assembler: Assembler,
    patcher: Patcher,
    flood_limit: FloodLimit,
    /// The highest stream ID that the client has opened.
    last_opened: u32,
}

/// The state for assembling header blocks from frames.
#[derive(Debug)]
struct Assembler {
    reader: Reader,
    findings: Rc<Findings>,
    /// The size in bytes at which h2 rejects request headers.
    head_bytes_max: usize,
    /// The maximum size of trailers in bytes.
    trailers_bytes_max: usize,
    /// The highest stream ID for which a block was checked.
    last_stream: u32,
    /// The payload of an incomplete HEADERS frame.
    payload: Vec<u8>,
    /// The fragments of an incomplete block that have been received so far.
    block: Vec<u8>,
    /// Whether a block has started and is not complete yet.
    is_open: bool,
    /// Whether a block or a frame of another type has ended since the last `take_ended`.
    has_ended: bool,
}

impl Blocks {
    /// Creates an inspector that starts at the connection preface. `head_bytes_max` is the size at
    /// which h2 itself rejects request headers.
    pub(super) fn new(
        head_bytes_max: usize,
        trailers_bytes_max: usize,
        findings: Rc<Findings>,
        now: Instant,
    ) -> Blocks {
        let payload = Vec::new();
        let block = Vec::new();
        let reader = Reader::new(head_bytes_max.min(trailers_bytes_max));
        let last_stream = 0;
        let is_open = false;
        let has_ended = false;
        let assembler = Assembler {
            reader,
            findings,
            head_bytes_max,
            trailers_bytes_max,
            last_stream,
            payload,
            block,
            is_open,
            has_ended,
        };
        Blocks {
            frames: Frames::after(PREFACE.len()),
            assembler,
            patcher: Patcher::default(),
            flood_limit: FloodLimit::new(now),
            last_opened: 0,
        }
    }

    /// Returns true if further frames cannot be checked. In that case h2 must not receive any more
    /// bytes, and it closes the connection after processing the bytes it already has.
    pub(in super::super) fn are_lost(&self) -> bool {
        self.assembler.findings.is_exhausted()
    }

    /// Returns true if the client is in the middle of a header block.
    pub(in super::super) fn are_open(&self) -> bool {
        self.assembler.is_open || self.frames.awaited() == Some(HEADERS)
    }

    /// Returns true if a block or another frame has ended since the last call.
    pub(in super::super) fn take_ended(&mut self) -> bool {
        std::mem::take(&mut self.assembler.has_ended)
    }

    /// Inspects the bytes in `buffer` from `start` onwards, and keeps only those that h2 may read
    /// now. This may leave no bytes in the buffer, and more may be waiting for
    /// [`flush`](Blocks::flush).
    pub(in super::super) fn filter(
        &mut self,
        buffer: &mut ReadBuf<'_>,
        start: usize,
        now: Instant,
        refuse: impl FnMut(FramingError),
    ) {
        let passed = self.follow(&buffer.filled()[start..], now, refuse);
        buffer.set_filled(start + passed);
        self.patcher
            .apply(buffer, start, self.assembler.payload.len());
    }

    /// Moves already inspected bytes to `buffer`. Returns false if there are none.
    pub(in super::super) fn flush(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        self.patcher.flush(buffer)
    }

    /// Inspects the next bytes and returns how many of them h2 may read, which excludes everything
    /// after a frame that ends the connection.
    ///
    /// Calls `refuse` for oversized trailers, and for request headers that h2 rejects as too large.
    fn follow(
        &mut self,
        bytes: &[u8],
        now: Instant,
        mut refuse: impl FnMut(FramingError),
    ) -> usize {
        let flood_limit = &mut self.flood_limit;
        let last_opened = &mut self.last_opened;
        let mut idle = None;
        let mut lost = None;
        flood_limit.count_time(now);
        flood_limit.note_cancelled(self.assembler.findings.rapid_resets.take());
        self.frames.follow(bytes, |head, part| {
            match head.kind {
                _ if idle.or(lost).is_some() => return,
                _ if !part.is_first => {}
                HEADERS => {
                    *last_opened = head.stream.max(*last_opened);
                    flood_limit.note_received();
                }
                DATA if !part.bytes.is_empty() => flood_limit.note_received(),
                // h2 ignores an empty frame on an unknown stream.
                DATA if is_idle(head.stream, *last_opened) => idle = Some(part.end),
                _ => flood_limit.spend(),
            }
            if head.kind == DATA {
                let findings = &self.assembler.findings;
                let length = part.bytes.len();
                findings.body_bytes.update(|sum| sum.saturating_add(length));
                findings
                    .has_upload
                    .update(|has| has || length >= UPLOAD_FRAME_BYTES);
            }
            if let Some(patch) = self.assembler.take(head, part, &mut refuse) {
                self.patcher.add(part.end, patch);
            }
            lost = self.assembler.findings.is_exhausted().then_some(part.end);
        });
        if idle.is_some() {
            self.assembler
                .findings
                .end
                .set(Some(Reason::PROTOCOL_ERROR));
        } else if self.flood_limit.is_exhausted() {
            self.assembler
                .findings
                .end
                .set(Some(Reason::ENHANCE_YOUR_CALM));
        }
        idle.or(lost).unwrap_or(bytes.len())
    }

    /// Returns true if reading must stop because the connection is about to close.
    pub(in super::super) fn are_ending(&self) -> bool {
        self.assembler.findings.end().is_some()
    }

    /// Credits the flood limit with the response frames and bytes that were sent.
    pub(in super::super) fn note_sent(&mut self, frames: usize, bytes: usize) {
        self.flood_limit.note_sent(frames, bytes);
    }
}

impl Assembler {
    /// Returns the patch for a HEADERS frame that ends with `part`.
    fn take(
        &mut self,
        head: FrameHead,
        part: Part<'_>,
        refuse: &mut impl FnMut(FramingError),
    ) -> Option<Box<Patch>> {
        self.is_open |= head.kind == HEADERS;
        self.has_ended |= part.is_last && !matches!(head.kind, HEADERS | CONTINUATION);
        match head.kind {
            _ if self.findings.is_exhausted() => {}
            HEADERS if part.is_first && part.is_last => {
                return self.begin(head, part.bytes, refuse);
            }
            HEADERS => {
                self.payload.extend_from_slice(part.bytes);
                if part.is_last {
                    let payload = std::mem::take(&mut self.payload);
                    return self.begin(head, &payload, refuse);
                }
            }
            CONTINUATION => {
                self.block.extend_from_slice(part.bytes);
                if self.block.len() > self.head_bytes_max.saturating_mul(BLOCK_SIZE_FACTOR_MAX) {
                    self.findings.lose();
                } else if part.is_last {
                    self.fragment(head, &[], refuse);
                }
            }
            _ => {}
        }
        None
    }

    /// Processes a complete HEADERS frame.
    fn begin(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        refuse: &mut impl FnMut(FramingError),
    ) -> Option<Box<Patch>> {
        if depends_on_itself(head, payload) {
            // h2 resets the stream without decoding the block, so its dynamic table does not
            // change.
            self.is_open = false;
            self.has_ended = true;
            return None;
        }
        let Some((fragment, padding)) = without_padding(head.flags, payload) else {
            self.findings.lose();
            return None;
        };
        // h2 treats a HEADERS frame within another block as a connection error.
        let is_first = self.block.is_empty();
        let mut patch = self.fragment(head, fragment, refuse).filter(|_| is_first)?;
        patch.following += padding;
        Some(patch)
    }

    /// Adds a fragment to the current block, and checks the block if this frame ends it.
    fn fragment(
        &mut self,
        head: FrameHead,
        fragment: &[u8],
        refuse: &mut impl FnMut(FramingError),
    ) -> Option<Box<Patch>> {
        if head.flags & END_HEADERS == 0 {
            self.block.extend_from_slice(fragment);
            return if head.kind == HEADERS {
                self.reader.patch_for(fragment)
            } else {
                None
            };
        }
        self.is_open = false;
        self.has_ended = true;
        let outline = match self.block.is_empty() {
            true => self.reader.read(fragment),
            false => {
                self.block.extend_from_slice(fragment);
                self.reader.read(&std::mem::take(&mut self.block))
            }
        };
        match &outline {
            None => self.findings.lose(),
            Some(outline) => self.check_block(head.stream, outline, refuse),
        }
        outline?.patch
    }

    fn check_block(
        &mut self,
        stream: u32,
        outline: &Outline,
        refuse: &mut impl FnMut(FramingError),
    ) {
        let is_head = stream > self.last_stream;
        self.last_stream = self.last_stream.max(stream);
        let error = match is_head {
            true => (outline.bytes >= self.head_bytes_max).then_some(HEAD_LONG),
            false if outline.bytes > self.trailers_bytes_max => Some(TRAILERS_LONG),
            false => (outline.fields > FIELDS_MAX).then_some(TRAILERS_FIELDS),
        };
        if let Some(error) = error {
            refuse(error);
        }
        // Headers can be both too large and malformed, because h2 counts fewer bytes if a fragment
        // of the block is malformed.
        let is_malformed = match is_head {
            true => outline.has_fragment || outline.is_disordered,
            false => outline.has_pseudo || error.is_some(),
        };
        if is_head && let Some(target) = &outline.escaped {
            self.findings.note_target(stream, Rc::clone(target));
        }
        if is_malformed {
            self.findings.note(Note { stream, is_head });
        }
    }
}

/// Returns true if `stream` was never opened (RFC 9113 §5.1). `last_opened` is the client's highest
/// stream ID. Even IDs belong to the server, which opens no streams.
fn is_idle(stream: u32, last_opened: u32) -> bool {
    stream > last_opened || stream != 0 && stream.is_multiple_of(2)
}

/// Returns true if a HEADERS payload makes its stream depend on itself (RFC 7540 §5.3.1).
fn depends_on_itself(head: FrameHead, payload: &[u8]) -> bool {
    let priority = payload
        .get(usize::from(head.flags & PADDED != 0)..)
        .filter(|_| head.flags & PRIORITY != 0);
    let dependency = priority.and_then(|priority| priority.first_chunk());
    dependency.is_some_and(|dependency| stream_of(*dependency) == head.stream)
}

/// Returns the block fragment of a HEADERS payload and the length of its padding, or `None` if the
/// payload is too short for its padding and priority fields.
fn without_padding(flags: u8, mut payload: &[u8]) -> Option<(&[u8], usize)> {
    let mut padding = 0;
    if flags & PADDED != 0 {
        let (length, rest) = payload.split_first()?;
        padding = usize::from(*length);
        payload = rest;
    }
    if flags & PRIORITY != 0 {
        payload = payload.get(PRIORITY_BYTES..)?;
    }
    Some((payload.get(..payload.len().checked_sub(padding)?)?, padding))
}

#[cfg(test)]
mod tests;
