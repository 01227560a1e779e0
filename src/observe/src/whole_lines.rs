//! Writes only whole lines, even if a write fails partway through a line.
//!
//! A full disk accepts only part of a write, and a pipe shared by several processes interleaves
//! writes larger than 4 KiB. Each write therefore ends at a line boundary. If the target is a
//! regular file, a partly written line is removed by truncating the file. On other targets, the
//! rest of that line is written as soon as there is room, before any other line. All other
//! unwritten lines are dropped, because keeping them would mean waiting for the reader.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;

use thiserror::Error;

/// The largest write to a pipe that is atomic (`PIPE_BUF` on Linux).
const PIPE_PIECE_BYTES: usize = 4096;

/// The number of lines that were dropped, and the cause.
#[derive(Debug, Error)]
#[error("{lines} lines dropped: {source}")]
pub(super) struct Dropped {
    pub(super) lines: u64,
    pub(super) source: io::Error,
}

/// A writer that never leaves a broken line in its target.
#[derive(Debug)]
pub(super) struct WholeLines<W> {
    target: W,
    piece_bytes_max: usize,
    /// The remainder of a partly written line.
    rest: Vec<u8>,
    /// Removes the last bytes that were written, if the target allows it.
    undo: fn(&mut W, u64) -> bool,
}

impl WholeLines<File> {
    /// Creates a writer for `file`. If `is_within_line` is true, the file ends in the middle of a
    /// line, so a line feed is written first.
    pub(super) fn to_file(file: File, is_within_line: bool) -> io::Result<WholeLines<File>> {
        let is_pipe = file.metadata()?.file_type().is_fifo();
        let piece_bytes_max = if is_pipe {
            PIPE_PIECE_BYTES
        } else {
            usize::MAX
        };
        let rest = if is_within_line {
            vec![b'\n']
        } else {
            Vec::new()
        };
        Ok(WholeLines {
            piece_bytes_max,
            rest,
            undo: truncate_by,
            ..WholeLines::new(file)
        })
    }

    /// Creates a writer for a standard stream. It bypasses the stream's lock, so it never blocks
    /// other code that prints there.
    pub(super) fn to_stream(stream: impl AsFd) -> io::Result<WholeLines<File>> {
        WholeLines::to_file(File::from(stream.as_fd().try_clone_to_owned()?), false)
    }
}

impl<W: Write> WholeLines<W> {
    /// Creates a writer for `target` that does not split its input.
    pub(super) fn new(target: W) -> WholeLines<W> {
        WholeLines {
            target,
            piece_bytes_max: usize::MAX,
            rest: Vec::new(),
            undo: |_, _| false,
        }
    }

    /// Writes `lines`, each of which must end with a line feed. Blocks while the target blocks.
    ///
    /// # Errors
    ///
    /// Returns an error if the target fails. Later calls still write their lines if the target
    /// recovers.
    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), Dropped> {
        let rest = std::mem::take(&mut self.rest);
        if let Err((written, source)) = write_all(&mut self.target, &rest) {
            self.rest = rest[written..].to_vec();
            return Err(Dropped {
                lines: count(lines),
                source,
            });
        }
        let mut left = lines;
        while !left.is_empty() {
            let (piece, next) = left.split_at(piece_bytes(left, self.piece_bytes_max));
            if let Err((written, source)) = write_all(&mut self.target, piece) {
                let begun = piece[..written]
                    .iter()
                    .rev()
                    .take_while(|byte| **byte != b'\n')
                    .count();
                let is_begun = begun > 0 && !(self.undo)(&mut self.target, begun as u64);
                let (rest, dropped) = left[written..].split_at(if is_begun {
                    line_bytes(&left[written..])
                } else {
                    0
                });
                self.rest = rest.to_vec();
                return Err(Dropped {
                    lines: count(dropped),
                    source,
                });
            }
            left = next;
        }
        Ok(())
    }
}

/// Truncates a regular file by `bytes`, unless another writer has appended to it since the last
/// write.
fn truncate_by(file: &mut File, bytes: u64) -> bool {
    let Ok(end) = file.stream_position() else {
        return false;
    };
    let is_last = file
        .metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() == end);
    is_last
        && file
            .set_len(end.saturating_sub(bytes))
            .and_then(|()| file.seek(SeekFrom::End(0)))
            .is_ok()
}

/// Returns the length of the first line, including its line feed.
fn line_bytes(lines: &[u8]) -> usize {
    lines
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(lines.len(), |end| end + 1)
}

/// Returns the total length of the whole lines that fit within `limit`. The first line is always
/// included.
fn piece_bytes(lines: &[u8], limit: usize) -> usize {
    if lines.len() <= limit {
        return lines.len();
    }
    lines[..limit]
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or_else(|| line_bytes(lines), |end| end + 1)
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// Works like [`Write::write_all`], but an error includes the number of bytes already written.
fn write_all(target: &mut impl Write, bytes: &[u8]) -> Result<(), (usize, io::Error)> {
    let mut written = 0;
    while written < bytes.len() {
        match target.write(&bytes[written..]) {
            Ok(0) => return Err((written, io::ErrorKind::WriteZero.into())),
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err((written, error)),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock disk with limited free space.
    #[derive(Default)]
    struct Disk {
        written: Vec<u8>,
        room: usize,
        largest_piece: usize,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(self.room);
            if count == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.largest_piece = self.largest_piece.max(bytes.len());
            self.room -= count;
            self.written.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_full_disk_drops_only_whole_lines() {
        let lines = "one\ntwo\nthree\n";
        for room in 0..=lines.len() {
            let mut target = WholeLines::new(Disk {
                room,
                ..Disk::default()
            });
            let mut dropped = 0;
            for _ in 0..2 {
                dropped += target
                    .write(lines.as_bytes())
                    .map_or_else(|error| error.lines, |()| 0);
            }
            target.target.room = usize::MAX;
            target.write(b"last\n").unwrap();
            let text = String::from_utf8(target.target.written).unwrap();
            assert!(
                text.lines()
                    .all(|line| ["one", "two", "three", "last"].contains(&line)),
                "{room}: {text:?}"
            );
            assert!(text.ends_with("last\n"), "{room}: {text:?}");
            assert_eq!(text.lines().count() as u64 + dropped, 7, "{room}: {text:?}");
        }
    }

    #[test]
    fn writes_to_a_pipe_end_at_a_line_boundary() {
        let disk = Disk {
            room: usize::MAX,
            ..Disk::default()
        };
        let mut target = WholeLines {
            piece_bytes_max: 10,
            ..WholeLines::new(disk)
        };
        target.write(b"1234\n5678\n1\n2\n3\n4\n").unwrap();
        assert_eq!(target.target.largest_piece, 10);
        target.write(b"a line that is longer\n1\n").unwrap();
        assert_eq!(target.target.largest_piece, 22);
        assert!(
            target
                .target
                .written
                .ends_with(b"4\na line that is longer\n1\n")
        );
    }
}
