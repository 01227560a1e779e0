//! An incremental parser for HTTP/2 frames (RFC 9113 §4.1). The input may be split anywhere.

/// Frame types.
pub mod kind {
    /// Part of a body (RFC 9113 §6.1).
    pub const DATA: u8 = 0;
    /// The start of a header block (RFC 9113 §6.2).
    pub const HEADERS: u8 = 1;
    /// The early termination of a stream (RFC 9113 §6.4).
    pub const RST_STREAM: u8 = 3;
    /// The continuation of a header block (RFC 9113 §6.10).
    pub const CONTINUATION: u8 = 9;
}

/// Flags of DATA and HEADERS (RFC 9113 §6.1, 6.2).
pub mod flag {
    /// The frame ends the message.
    pub const END_STREAM: u8 = 1;
    /// The frame ends the header block. CONTINUATION also uses this flag.
    pub const END_HEADERS: u8 = 4;
    /// The payload starts with a padding length, and ends with that much padding.
    pub const PADDED: u8 = 8;
    /// Five bytes of priority fields precede the header block.
    pub const PRIORITY: u8 = 32;
}

/// The size of a frame header.
const HEAD_BYTES: usize = 9;

/// A parser for the frames in one direction of a connection.
#[derive(Debug, Default)]
pub struct Frames {
    /// The number of preface bytes still to skip.
    preface_left: usize,
    /// The bytes of the frame header received so far.
    head: [u8; HEAD_BYTES],
    head_length: usize,
    /// The length of the current payload. `left` is the part that has not arrived yet.
    length: usize,
    left: usize,
}

/// The header of a frame.
#[derive(Debug, Clone, Copy)]
pub struct FrameHead {
    /// The frame type.
    pub kind: u8,
    /// The frame's flags.
    pub flags: u8,
    /// The stream ID, or 0 for the connection.
    pub stream: u32,
}

/// Part of a frame's payload.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    /// The bytes of this part.
    pub bytes: &'a [u8],
    /// The offset in the current input at which this part ends.
    pub end: usize,
    /// Whether this part starts the payload.
    pub is_first: bool,
    /// Whether this part ends the payload.
    pub is_last: bool,
}

/// Decodes a stream ID, ignoring the highest bit, which is not part of it.
pub fn stream_of(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & 0x7fff_ffff
}

impl Frames {
    /// Creates a parser that skips `preface_bytes` before the first frame.
    pub fn after(preface_bytes: usize) -> Frames {
        Frames {
            preface_left: preface_bytes,
            ..Frames::default()
        }
    }

    /// Parses the next bytes, and calls `take` for each part of a payload. An empty payload counts
    /// as one part.
    pub fn follow(&mut self, all: &[u8], mut take: impl FnMut(FrameHead, Part<'_>)) {
        let (preface, mut bytes) = all.split_at(self.preface_left.min(all.len()));
        self.preface_left -= preface.len();
        while !bytes.is_empty() {
            if self.left == 0 {
                let (part, rest) = bytes.split_at((HEAD_BYTES - self.head_length).min(bytes.len()));
                self.head[self.head_length..][..part.len()].copy_from_slice(part);
                self.head_length += part.len();
                bytes = rest;
                if self.head_length < HEAD_BYTES {
                    return;
                }
                let [high, middle, low, ..] = self.head;
                self.length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
                self.left = self.length;
                self.head_length = 0;
                if self.length > 0 {
                    continue;
                }
            }
            let (part, rest) = bytes.split_at(self.left.min(bytes.len()));
            let is_first = self.left == self.length;
            self.left -= part.len();
            bytes = rest;
            take(
                self.frame_head(),
                Part {
                    bytes: part,
                    end: all.len() - bytes.len(),
                    is_first,
                    is_last: self.left == 0,
                },
            );
        }
    }

    /// Returns the type of the current frame if its payload is incomplete.
    pub fn awaited(&self) -> Option<u8> {
        (self.left > 0).then(|| self.frame_head().kind)
    }

    fn frame_head(&self) -> FrameHead {
        let [_, _, _, kind, flags, stream @ ..] = self.head;
        FrameHead {
            kind,
            flags,
            stream: stream_of(stream),
        }
    }
}
