//! Rewrites received HTTP/2 frames that h2 would mishandle.
//!
//! - RST_STREAM with NO_ERROR in the middle of a message becomes INTERNAL_ERROR. h2 treats the
//!   original frame as the end of a complete message (RFC 9113 §8.1), so a truncated body would be
//!   forwarded as complete.
//! - An empty DATA frame that does not end its stream becomes a frame of an unknown type, which is
//!   ignored (RFC 9113 §5.5). Otherwise h2 would close the connection after a hundred such frames.
//!   Hundreds of them in a row count as a flood, and are left for h2 to reject.

use std::collections::VecDeque;

use h2::Reason;

use super::frames::Frames;
use super::frames::flag::{END_STREAM, PADDED};
use super::frames::kind::{DATA, HEADERS, RST_STREAM};

/// An unassigned frame type.
const UNKNOWN: u8 = 0xbf;
/// The maximum number of consecutive empty DATA frames that are hidden from h2.
const EMPTY_MAX: u32 = 100;
/// The distance in bytes from a frame's type field to its payload.
const TYPE_BEFORE_PAYLOAD: usize = 6;
/// The number of recently ended streams that are remembered. A short history is enough, because a
/// reset that follows a complete message arrives soon after it.
const ENDED_MAX: usize = 256;
/// The last byte of the INTERNAL_ERROR code. Its other bytes equal those of NO_ERROR.
const INTERNAL_ERROR: u8 = 2;

/// A rewriter for the frames in one direction of a connection.
#[derive(Debug)]
pub(crate) struct FrameRewriter {
    frames: Frames,
    ended: VecDeque<u32>,
    /// The number of empty DATA frames since the last DATA or HEADERS frame with a payload.
    empty: u32,
    /// The part of the current RST_STREAM frame's error code that has arrived so far.
    code: u32,
}

impl FrameRewriter {
    /// Creates a rewriter that skips `preface_bytes` before the first frame.
    pub(crate) fn new(preface_bytes: usize) -> FrameRewriter {
        FrameRewriter {
            frames: Frames::after(preface_bytes),
            ended: VecDeque::new(),
            empty: 0,
            code: 0,
        }
    }

    /// Rewrites the next bytes in place. The input may be split anywhere, but a frame type that
    /// arrived in an earlier read can no longer be changed.
    pub(crate) fn rewrite(&mut self, bytes: &mut [u8]) {
        let FrameRewriter {
            frames,
            ended,
            empty,
            code,
        } = self;
        let mut changes = Vec::new();
        frames.follow(bytes, |head, part| {
            let is_end = head.flags & END_STREAM != 0;
            // Leave invalid frames unchanged, so that h2 rejects them.
            let is_plain = head.stream != 0 && head.flags & PADDED == 0;
            if matches!(head.kind, DATA | HEADERS) && !part.bytes.is_empty() {
                *empty = 0;
            }
            match head.kind {
                DATA | HEADERS if is_end && part.is_first => {
                    if ended.len() == ENDED_MAX {
                        ended.pop_front();
                    }
                    ended.push_back(head.stream);
                }
                DATA if part.is_first
                    && part.bytes.is_empty()
                    && !is_end
                    && is_plain
                    && *empty < EMPTY_MAX =>
                {
                    *empty += 1;
                    changes.extend(
                        part.end
                            .checked_sub(TYPE_BEFORE_PAYLOAD)
                            .map(|place| (place, UNKNOWN)),
                    );
                }
                RST_STREAM => {
                    *code = part
                        .bytes
                        .iter()
                        .fold(*code, |code, byte| code << 8 | u32::from(*byte));
                    let looks_like_end = part.is_last
                        && Reason::from(*code) == Reason::NO_ERROR
                        && !part.bytes.is_empty();
                    if looks_like_end && !ended.contains(&head.stream) {
                        changes.push((part.end - 1, INTERNAL_ERROR));
                    }
                }
                _ => {}
            }
        });
        for (place, byte) in changes {
            bytes[place] = byte;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    }

    #[test]
    fn frames_are_rewritten_wherever_the_input_is_split() {
        let reset = |stream, code| frame(RST_STREAM, 0, stream, &[0, 0, 0, code]);
        // Pairs of input and expected output, if the frame header arrives in one read.
        let table = [
            (frame(HEADERS, 4, 1, b"head"), frame(HEADERS, 4, 1, b"head")),
            (
                frame(DATA, 0, 1, &reset(1, 0)),
                frame(DATA, 0, 1, &reset(1, 0)),
            ),
            (frame(DATA, 0, 1, b""), frame(UNKNOWN, 0, 1, b"")),
            (frame(DATA, 0, 0, b""), frame(DATA, 0, 0, b"")),
            (frame(DATA, PADDED, 1, b""), frame(DATA, PADDED, 1, b"")),
            (
                frame(DATA, END_STREAM, 3, b""),
                frame(DATA, END_STREAM, 3, b""),
            ),
            (
                frame(HEADERS, 4 | END_STREAM, 5, b"head"),
                frame(HEADERS, 4 | END_STREAM, 5, b"head"),
            ),
            (reset(3, 0), reset(3, 0)),
            (reset(5, 0), reset(5, 0)),
            (reset(1, 0), reset(1, INTERNAL_ERROR)),
            (reset(7, 8), reset(7, 8)),
            (frame(4, 0, 0, b""), frame(4, 0, 0, b"")),
            (reset(9, 0), reset(9, INTERNAL_ERROR)),
        ];
        let (input, rewritten): (Vec<_>, Vec<_>) = table.into_iter().unzip();
        let input = [b"preface".to_vec(), input.concat()].concat();
        let rewritten = [b"preface".to_vec(), rewritten.concat()].concat();
        for size in [1, 2, 5, 9, 10, 13, 30, input.len()] {
            let mut rewriter = FrameRewriter::new(7);
            let mut bytes = input.clone();
            bytes
                .chunks_mut(size)
                .for_each(|part| rewriter.rewrite(part));
            // A frame type that was passed on before the frame's flags arrived is left unchanged.
            let is_same = |(is, was): (&u8, &u8)| is == was || (*is, *was) == (DATA, UNKNOWN);
            assert!(bytes.iter().zip(&rewritten).all(is_same), "{size}");
            assert!(
                size < 6
                    || bytes == rewritten
                    || bytes.iter().filter(|byte| **byte == UNKNOWN).count() == 0,
                "{size}"
            );
        }
        let mut rewriter = FrameRewriter::new(7);
        let mut bytes = input;
        rewriter.rewrite(&mut bytes);
        assert_eq!(bytes, rewritten);
    }

    #[test]
    fn a_flood_of_empty_frames_is_left_to_h2() {
        let mut rewriter = FrameRewriter::new(0);
        let mut is_rewritten = || {
            let mut bytes = frame(DATA, 0, 1, b"");
            rewriter.rewrite(&mut bytes);
            let is_rewritten = bytes[3] == UNKNOWN;
            if !is_rewritten {
                rewriter.rewrite(&mut frame(DATA, 0, 1, b"x"));
            }
            is_rewritten
        };
        let rewritten: Vec<bool> = (0..=2 * EMPTY_MAX).map(|_| is_rewritten()).collect();
        let expected = |number: u32| number != EMPTY_MAX;
        assert_eq!(
            rewritten,
            (0..=2 * EMPTY_MAX).map(expected).collect::<Vec<_>>()
        );
    }

    #[test]
    fn streams_that_ended_are_known_for_a_while() {
        let mut rewriter = FrameRewriter::new(0);
        let id = |stream: usize| u32::try_from(2 * stream + 1).unwrap().to_be_bytes();
        let with_id = |mut frame: Vec<u8>, stream| {
            frame[5..9].copy_from_slice(&id(stream));
            frame
        };
        for stream in 0..=ENDED_MAX {
            rewriter.rewrite(&mut with_id(frame(DATA, END_STREAM, 0, b"x"), stream));
        }
        assert_eq!(rewriter.ended.len(), ENDED_MAX);
        for (stream, code) in [(0, INTERNAL_ERROR), (1, 0), (ENDED_MAX, 0)] {
            let mut reset = with_id(frame(RST_STREAM, 0, 0, &[0; 4]), stream);
            rewriter.rewrite(&mut reset);
            assert_eq!(reset[12], code, "{stream}");
        }
    }
}
