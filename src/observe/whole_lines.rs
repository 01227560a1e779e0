//! Writes whole lines to whatever takes them, also where a write fails in the middle of one.
//!
//! A disk that is full takes a part of what it is given, and a pipe that several processes write to mixes pieces of more than 4 KiB. So
//! pieces end with a line, and a line that was begun is cut off a file again; elsewhere its rest goes first as soon as there is room again. Everything else that a write
//! left over is dropped: whoever waited for it would wait for the reader.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;

use thiserror::Error;

/// A pipe takes so many bytes in one piece, or none of them (`PIPE_BUF` of Linux).
const PIPE_PIECE_BYTES: usize = 4096;

/// Lines that were dropped, and why.
#[derive(Debug, Error)]
#[error("{lines} lines dropped: {source}")]
pub(super) struct Dropped {
    pub(super) lines: u64,
    pub(super) source: io::Error,
}

/// A target of lines.
#[derive(Debug)]
pub(super) struct WholeLines<W> {
    target: W,
    piece_bytes_max: usize,
    /// The rest of a line whose beginning is written.
    rest: Vec<u8>,
    /// Removes the last bytes that were written, if the target allows it.
    take_back: fn(&mut W, u64) -> bool,
}

impl WholeLines<File> {
    /// Writes to `file`, from the beginning of a line: `is_within_line` says that the file ends in the middle of one.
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
            take_back: truncate_by,
            ..WholeLines::new(file)
        })
    }

    /// Writes to one of the standard streams, without its lock: who else prints there does not wait.
    pub(super) fn to_stream(stream: impl AsFd) -> io::Result<WholeLines<File>> {
        WholeLines::to_file(File::from(stream.as_fd().try_clone_to_owned()?), false)
    }
}

impl<W: Write> WholeLines<W> {
    /// Writes to `target`, in pieces as large as they come.
    pub(super) fn new(target: W) -> WholeLines<W> {
        WholeLines {
            target,
            piece_bytes_max: usize::MAX,
            rest: Vec::new(),
            take_back: |_, _| false,
        }
    }

    /// Writes `lines`, each of which ends with a line feed. Blocks as long as the target does.
    ///
    /// # Errors
    ///
    /// The target fails. Later lines are written all the same where it takes them.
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
                let is_begun = begun > 0 && !(self.take_back)(&mut self.target, begun as u64);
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

/// Shortens a regular file, unless somebody else has appended to it since the last write.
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

/// Bytes of the first line.
fn line_bytes(lines: &[u8]) -> usize {
    lines
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(lines.len(), |end| end + 1)
}

/// Bytes of as many whole lines as fit into `most`, and of one at least.
fn piece_bytes(lines: &[u8], most: usize) -> usize {
    if lines.len() <= most {
        return lines.len();
    }
    lines[..most]
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or_else(|| line_bytes(lines), |end| end + 1)
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// As [`Write::write_all`]; an error comes with how much was written before it.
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

    /// A disk with room for some more bytes.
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
    fn a_full_disk_costs_whole_lines_wherever_it_fills_up() {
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
    fn pieces_for_a_pipe_end_with_a_line() {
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
