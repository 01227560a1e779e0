//! What h2 lets pass of a client's header blocks without a word, read beside it from the frames that come: it cuts a fragment off a `:path`,
//! drops from trailers pseudo fields and whatever is over its bound, and answers a head that is over it by itself.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use h2::Reason;
use http::uri::PathAndQuery;
use tokio::io::ReadBuf;

use super::super::super::framing::{
    FIELDS_MAX, FramingError, HEAD_LONG, TRAILERS_FIELDS, TRAILERS_LONG,
};
use super::super::io::PREFACE;
use super::flood_limit::FloodLimit;
use super::hpack::{Outline, Reader};
use super::raw_target::{Patch, Patcher};
use crate::wire::frames::flag::{END_HEADERS, PADDED, PRIORITY};
use crate::wire::frames::kind::{CONTINUATION, DATA, HEADERS};
use crate::wire::frames::{FrameHead, Frames, Part, stream_of};

/// What stands before the block where a frame has priorities.
const PRIORITY_BYTES: usize = 5;
/// Notes that nobody has asked for yet. For some nobody ever does: h2 refused their stream.
const NOTES_MAX: usize = 256;
/// How many times a head's bound a block may have: h2 gives up at four, and four bytes of Huffman's code may stand for one.
const BOUNDS_MAX: usize = 16;

/// What is found in a connection's frames though h2 does not say so: blocks that are malformed (RFC 9113 8.1.1), and why it must end.
#[derive(Debug, Default)]
pub(super) struct Findings {
    notes: RefCell<Vec<Note>>,
    /// The escaped targets of requests that h2 has not handed over yet, in the order of their streams.
    targets: RefCell<VecDeque<(u32, Rc<PathAndQuery>)>>,
    /// Whether nothing can be said of what comes next.
    is_exhausted: Cell<bool>,
    /// Why the connection is to end, though h2 sees no reason.
    end: Cell<Option<Reason>>,
    /// Requests that the client gave up almost at once, since they were counted.
    given_up: Cell<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Note {
    stream: u32,
    is_head: bool,
}

impl Findings {
    /// Whether the head of this stream is one of them; from then on it is none.
    pub(super) fn take_head(&self, stream: u32) -> bool {
        self.take(Note {
            stream,
            is_head: true,
        })
    }

    /// The same of its trailers.
    pub(super) fn take_trailers(&self, stream: u32) -> bool {
        self.take(Note {
            stream,
            is_head: false,
        })
    }

    /// The escaped target of this stream, if h2 read a substitute. Earlier streams that are still listed were refused by h2.
    pub(super) fn take_target(&self, stream: u32) -> Option<Rc<PathAndQuery>> {
        let mut targets = self.targets.borrow_mut();
        let mut up_to = std::iter::from_fn(|| targets.pop_front_if(|(other, _)| *other <= stream));
        up_to
            .find(|(other, _)| *other == stream)
            .map(|(_, target)| target)
    }

    /// Whether the connection had to end because nothing could be said of what came next.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.get()
    }

    /// Why the connection is to end, if it is: the client sends too much that carries nothing, or DATA on a stream that nobody opened.
    pub(super) fn end(&self) -> Option<Reason> {
        self.end.get()
    }

    /// The client gave a request up almost at once.
    pub(super) fn note_given_up(&self) {
        self.given_up.set(self.given_up.get() + 1);
    }

    /// Forgets a stream that is over.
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

/// Follows frames as they are read, split anywhere.
#[derive(Debug)]
pub(in super::super) struct Blocks {
    frames: Frames,
    joined: Joined,
    patcher: Patcher,
    flood_limit: FloodLimit,
    /// The last stream that the client opened.
    last_opened: u32,
}

/// Blocks, put together from frames.
#[derive(Debug)]
struct Joined {
    reader: Reader,
    findings: Rc<Findings>,
    /// Bytes of a head from which on h2 refuses it.
    head_bytes_max: usize,
    /// Bytes of trailers.
    trailers_bytes_max: usize,
    /// The last stream that was begun.
    last_stream: u32,
    /// The payload of a frame of HEADERS that is not whole.
    payload: Vec<u8>,
    /// What earlier frames hold of a block that is not whole.
    block: Vec<u8>,
    /// Whether a block has begun and is not whole.
    is_open: bool,
    /// Whether a block, or a frame of another type, came to its end since this was asked last.
    has_ended: bool,
}

impl Blocks {
    /// From the preface on. h2 refuses heads of `head_bytes_max` itself.
    pub(super) fn new(
        head_bytes_max: usize,
        trailers_bytes_max: usize,
        findings: Rc<Findings>,
        now: Instant,
    ) -> Blocks {
        let payload = Vec::new();
        let block = Vec::new();
        let reader = Reader::default();
        let last_stream = 0;
        let is_open = false;
        let has_ended = false;
        let joined = Joined {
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
            joined,
            patcher: Patcher::default(),
            flood_limit: FloodLimit::new(now),
            last_opened: 0,
        }
    }

    /// Whether nothing can be said of what comes next. h2 ends such a connection by itself once it has what came; no more may be given to it.
    pub(in super::super) fn are_lost(&self) -> bool {
        self.joined.findings.is_exhausted()
    }

    /// Whether the client has begun to send a block and not come to its end.
    pub(in super::super) fn are_open(&self) -> bool {
        self.joined.is_open || self.frames.awaited() == Some(HEADERS)
    }

    /// Whether a block, or anything else, came to its end since this was asked last.
    pub(in super::super) fn take_ended(&mut self) -> bool {
        std::mem::take(&mut self.joined.has_ended)
    }

    /// Follows what was read into `buffer` from `start` on, and leaves there what h2 gets now. That may be nothing, and more may wait for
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
        self.patcher.apply(buffer, start, self.joined.payload.len());
    }

    /// Moves bytes that are followed already to `buffer`; false if there are none.
    pub(in super::super) fn flush(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        self.patcher.flush(buffer)
    }

    /// Follows the next bytes; `refuse` is told of each block that is over a bound: of a head that h2 refuses, and of trailers. Gives how many of them h2 may
    /// have: nothing behind a frame that ends the connection.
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
        flood_limit.note_given_up(self.joined.findings.given_up.take());
        self.frames.follow(bytes, |head, part| {
            match head.kind {
                _ if idle.or(lost).is_some() => return,
                _ if !part.is_first => {}
                HEADERS => {
                    *last_opened = head.stream.max(*last_opened);
                    flood_limit.note_received();
                }
                DATA if !part.bytes.is_empty() => flood_limit.note_received(),
                // h2 passes over an empty frame of a stream that it does not know.
                DATA if is_idle(head.stream, *last_opened) => idle = Some(part.end),
                _ => flood_limit.spend(),
            }
            if let Some(patch) = self.joined.take(head, part, &mut refuse) {
                self.patcher.add(part.end, patch);
            }
            lost = self.joined.findings.is_exhausted().then_some(part.end);
        });
        if idle.is_some() {
            self.joined.findings.end.set(Some(Reason::PROTOCOL_ERROR));
        } else if self.flood_limit.is_exhausted() {
            self.joined
                .findings
                .end
                .set(Some(Reason::ENHANCE_YOUR_CALM));
        }
        idle.or(lost).unwrap_or(bytes.len())
    }

    /// Whether no more is to be read, because the connection is to end.
    pub(in super::super) fn are_ending(&self) -> bool {
        self.joined.findings.end().is_some()
    }

    /// So many frames of answers went out, with so many bytes.
    pub(in super::super) fn note_sent(&mut self, frames: usize, bytes: usize) {
        self.flood_limit.note_sent(frames, bytes);
    }
}

impl Joined {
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
                if self.block.len() > self.head_bytes_max.saturating_mul(BOUNDS_MAX) {
                    self.findings.lose();
                } else if part.is_last {
                    self.fragment(head, &[], refuse);
                }
            }
            _ => {}
        }
        None
    }

    /// A frame of HEADERS.
    fn begin(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        refuse: &mut impl FnMut(FramingError),
    ) -> Option<Box<Patch>> {
        if depends_on_itself(head, payload) {
            // h2 resets the stream and does not read the block, so that its table stays as it is.
            self.is_open = false;
            self.has_ended = true;
            return None;
        }
        let Some((fragment, padding)) = without_padding(head.flags, payload) else {
            self.findings.lose();
            return None;
        };
        // HEADERS within another block is a connection error of h2's.
        let is_first = self.block.is_empty();
        let mut patch = self.fragment(head, fragment, refuse).filter(|_| is_first)?;
        patch.following += padding;
        Some(patch)
    }

    /// Judges a block once this frame has ended it.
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
            Some(outline) => self.judge(head.stream, outline, refuse),
        }
        outline?.patch
    }

    fn judge(&mut self, stream: u32, outline: &Outline, refuse: &mut impl FnMut(FramingError)) {
        let is_head = stream > self.last_stream;
        self.last_stream = self.last_stream.max(stream);
        let flaw = match is_head {
            true => (outline.bytes >= self.head_bytes_max).then_some(HEAD_LONG),
            false if outline.bytes > self.trailers_bytes_max => Some(TRAILERS_LONG),
            false => (outline.fields > FIELDS_MAX).then_some(TRAILERS_FIELDS),
        };
        if let Some(flaw) = flaw {
            refuse(flaw);
        }
        // A head may be both, for h2 counts less where a fragment of the block is malformed.
        let is_malformed = match is_head {
            true => outline.has_fragment || outline.is_disordered,
            false => outline.has_pseudo || flaw.is_some(),
        };
        if is_head && let Some(target) = &outline.escaped {
            self.findings.note_target(stream, Rc::clone(target));
        }
        if is_malformed {
            self.findings.note(Note { stream, is_head });
        }
    }
}

/// Whether nobody opened this stream (RFC 9113 5.1), where the client's last is `last_opened`. Those of even numbers are the server's, which opens none.
fn is_idle(stream: u32, last_opened: u32) -> bool {
    stream > last_opened || stream != 0 && stream.is_multiple_of(2)
}

/// Whether a payload of HEADERS says that its stream depends on itself (RFC 7540 5.3.1).
fn depends_on_itself(head: FrameHead, payload: &[u8]) -> bool {
    let priority = payload
        .get(usize::from(head.flags & PADDED != 0)..)
        .filter(|_| head.flags & PRIORITY != 0);
    let dependency = priority.and_then(|priority| priority.first_chunk());
    dependency.is_some_and(|dependency| stream_of(*dependency) == head.stream)
}

/// The part of a payload of HEADERS that is the block's, and the length of the padding. `None`: it is not as long as its padding and priorities.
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
