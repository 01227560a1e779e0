//! Inspects outgoing frames to count response data and to find stream resets, which h2 reports only
//! to the client.

use h2::Reason;
use raftgate_upstream::wire::frames::Frames;
use raftgate_upstream::wire::frames::kind::{DATA, RST_STREAM};

/// An inspector for written frames, which may be split at any byte.
#[derive(Debug, Default)]
pub(in super::super) struct Sent {
    frames: Frames,
    /// The last four payload bytes of a RST_STREAM frame.
    end: u32,
}

impl Sent {
    /// Inspects the next bytes and calls `note` for each reset. Returns the number of non-empty
    /// DATA frames that start in these bytes, and the number of body bytes.
    pub(in super::super) fn follow(
        &mut self,
        bytes: &[u8],
        mut note: impl FnMut(Reason),
    ) -> (usize, usize) {
        let mut bodies = 0;
        let mut body_bytes = 0;
        let end = &mut self.end;
        self.frames.follow(bytes, |head, part| {
            if head.kind == DATA && !part.bytes.is_empty() {
                bodies += usize::from(part.is_first);
                body_bytes += part.bytes.len();
            }
            // The payload of RST_STREAM is the error code (RFC 9113 §6.4).
            if head.kind == RST_STREAM {
                *end = part
                    .bytes
                    .iter()
                    .fold(*end, |end, byte| end << 8 | u32::from(*byte));
                if part.is_last {
                    note((*end).into());
                }
            }
        });
        (bodies, body_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resets_are_found_wherever_the_frames_are_split() {
        let frame = |kind: u8, payload: &[u8]| {
            let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
            [&length[1..], &[kind, 0, 0, 0, 0, 1], payload].concat()
        };
        let written = [
            frame(4, &[]),
            frame(3, &[0, 0, 0, 7]),
            // A payload that looks like a reset.
            frame(0, &frame(3, &[0, 0, 0, 2])),
            frame(0, &vec![3; 70_000]),
            frame(3, &[0, 0, 0, 1]),
            frame(1, &[0x88]),
        ]
        .concat();
        for size in [1, 2, 5, 9, 13, written.len()] {
            let mut sent = Sent::default();
            let mut found = Vec::new();
            let passed = written
                .chunks(size)
                .map(|part| sent.follow(part, |reason| found.push(reason)));
            let sums = passed.fold((0, 0), |(frames, bytes), (more_frames, more_bytes)| {
                (frames + more_frames, bytes + more_bytes)
            });
            assert_eq!(sums, (2, 13 + 70_000), "{size}");
            assert_eq!(
                found,
                [Reason::REFUSED_STREAM, Reason::PROTOCOL_ERROR],
                "{size}"
            );
        }
    }
}
