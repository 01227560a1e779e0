//! A byte-wise parser for chunked framing (RFC 9112 §7.1): sizes, extensions and line endings, up
//! to the trailers.
//!
//! Requests and responses share this parser, because disagreement about where a body ends enables
//! request smuggling.

/// The maximum total size of a body's chunk extensions. They are ignored and not forwarded.
const EXTENSION_BYTES_MAX: u16 = 4096;
/// The maximum number of hexadecimal digits in a chunk size. Sixteen digits fill 64 bits.
const SIZE_DIGITS_MAX: u8 = 16;

/// The position of the next byte within the framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    /// Within a size. The value is the number of digits read so far.
    Size(u8),
    /// White space after a size.
    SizeSpace,
    /// Within an extension. Its syntax is not checked, because even a quoted extension cannot
    /// contain CR or LF.
    Extension,
    SizeLf,
    /// Within the chunk data, with [`ChunkFrame::size`] bytes remaining.
    Data,
    DataCr,
    DataLf,
    /// After the size line of the last chunk, before the trailers.
    Over,
}

/// The accepted syntax of chunk sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sizes {
    /// Only the syntax of RFC 9112.
    Exact,
    /// Also trailing white space, which some servers use to pad sizes to a fixed width.
    Padded,
}

/// An error in chunked framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkFlaw {
    /// A size is not a hexadecimal number of at most 16 digits.
    Size,
    /// A line ends in LF without CR.
    BareLf,
    /// A CR is not followed by LF.
    BareCr,
    /// An extension contains a control character.
    Extension,
    /// The extensions exceed 4 KiB.
    Extensions,
    /// A chunk is not followed by CR and LF.
    End,
}

/// The parser state for a chunked body.
#[derive(Debug)]
pub struct ChunkFrame {
    place: ParserState,
    /// The size of the current chunk, which counts down as its data is read.
    size: u64,
    extension_bytes: u16,
    sizes: Sizes,
}

impl ChunkFrame {
    /// Creates a parser at the start of a body.
    pub fn new(sizes: Sizes) -> ChunkFrame {
        ChunkFrame {
            place: ParserState::Size(0),
            size: 0,
            extension_bytes: 0,
            sizes,
        }
    }

    /// Returns true once the last chunk has been read and trailers follow.
    pub fn is_over(&self) -> bool {
        self.place == ParserState::Over
    }

    /// Returns true if the next byte is chunk data.
    pub(crate) fn is_at_data(&self) -> bool {
        self.place == ParserState::Data
    }

    /// Consumes up to `available` bytes of chunk data, and returns the number of bytes consumed.
    pub fn pass_data(&mut self, available: usize) -> usize {
        if self.place != ParserState::Data {
            return 0;
        }
        let count = available.min(usize::try_from(self.size).unwrap_or(usize::MAX));
        self.size -= count as u64;
        if self.size == 0 {
            self.place = ParserState::DataCr;
        }
        count
    }

    /// Consumes one byte of framing.
    ///
    /// # Errors
    ///
    /// Returns an error if the byte is not valid at this position.
    pub fn pass(&mut self, byte: u8) -> Result<(), ChunkFlaw> {
        self.place = self.after(byte)?;
        Ok(())
    }

    fn after(&mut self, byte: u8) -> Result<ParserState, ChunkFlaw> {
        match (self.place, byte) {
            (ParserState::Size(digits), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                self.digit(digits, byte)
            }
            (ParserState::Size(1..) | ParserState::SizeSpace, b' ' | b'\t') => {
                self.extend(ParserState::SizeSpace)
            }
            (ParserState::Size(1..) | ParserState::SizeSpace, b';') => {
                self.extend(ParserState::Extension)
            }
            (ParserState::Size(1..) | ParserState::Extension, b'\r') => Ok(ParserState::SizeLf),
            (ParserState::SizeSpace, b'\r') if self.sizes == Sizes::Padded => {
                Ok(ParserState::SizeLf)
            }
            (ParserState::Extension, b'\t' | b' '..=0x7e | 0x80..) => {
                self.extend(ParserState::Extension)
            }
            (ParserState::SizeLf, b'\n') if self.size == 0 => Ok(ParserState::Over),
            (ParserState::SizeLf, b'\n') => Ok(ParserState::Data),
            (ParserState::DataCr, b'\r') => Ok(ParserState::DataLf),
            (ParserState::DataLf, b'\n') => Ok(ParserState::Size(0)),
            (ParserState::SizeLf, _) => Err(ChunkFlaw::BareCr),
            (ParserState::DataCr | ParserState::DataLf, _) => Err(ChunkFlaw::End),
            (_, b'\n') => Err(ChunkFlaw::BareLf),
            (ParserState::Extension, _) => Err(ChunkFlaw::Extension),
            _ => Err(ChunkFlaw::Size),
        }
    }

    fn digit(&mut self, digits: u8, byte: u8) -> Result<ParserState, ChunkFlaw> {
        if digits == SIZE_DIGITS_MAX {
            return Err(ChunkFlaw::Size);
        }
        let value = char::from(byte).to_digit(16).map_or(0, u64::from);
        self.size = self.size << 4 | value;
        Ok(ParserState::Size(digits + 1))
    }

    fn extend(&mut self, place: ParserState) -> Result<ParserState, ChunkFlaw> {
        self.extension_bytes += 1;
        if self.extension_bytes > EXTENSION_BYTES_MAX {
            Err(ChunkFlaw::Extensions)
        } else {
            Ok(place)
        }
    }
}
