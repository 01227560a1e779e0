//! Classifies and skips characters in the same way as libyaml.

use super::{Scanner, TextPosition};

impl Scanner<'_> {
    /// Returns the byte at offset `after` from the current position, or 0 past the end.
    pub(super) fn at(&self, after: usize) -> u8 {
        self.text
            .get(self.position.byte + after)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the length of the line break at offset `after`, or 0 if there is none.
    pub(super) fn break_at(&self, after: usize) -> usize {
        match (self.at(after), self.at(after + 1), self.at(after + 2)) {
            (b'\r', b'\n', _) | (0xC2, 0x85, _) => 2,
            (b'\r' | b'\n', ..) => 1,
            (0xE2, 0x80, 0xA8 | 0xA9) => 3,
            _ => 0,
        }
    }

    pub(super) fn is_break(&self) -> bool {
        self.break_at(0) > 0
    }

    pub(super) fn is_blank(&self) -> bool {
        matches!(self.at(0), b' ' | b'\t')
    }

    pub(super) fn is_end(&self) -> bool {
        self.at(0) == 0
    }

    /// Returns true if offset `after` points to whitespace or the end of the text.
    pub(super) fn is_space_at(&self, after: usize) -> bool {
        matches!(self.at(after), b' ' | b'\t' | 0) || self.break_at(after) > 0
    }

    /// Advances by one character.
    pub(super) fn skip(&mut self) {
        let width = match self.at(0) {
            0xC0..=0xDF => 2,
            0xE0..=0xEF => 3,
            0xF0..=0xF7 => 4,
            _ => 1,
        };
        self.position.byte += width;
        self.position.column += 1;
    }

    /// Advances past one line break.
    pub(super) fn skip_break(&mut self) {
        self.position = TextPosition {
            byte: self.position.byte + self.break_at(0),
            line: self.position.line + 1,
            column: 0,
        };
    }

    pub(super) fn skip_blanks(&mut self) {
        while self.is_blank() {
            self.skip();
        }
    }

    /// Advances to the end of the line.
    pub(super) fn skip_line(&mut self) {
        while !self.is_break() && !self.is_end() {
            self.skip();
        }
    }

    pub(super) fn skip_word(&mut self) {
        while self.at(0).is_ascii_alphanumeric() || matches!(self.at(0), b'_' | b'-') {
            self.skip();
        }
    }

    /// Returns true at a document start (`---`) or end (`...`) marker.
    pub(super) fn is_marker(&self) -> bool {
        let three = [self.at(0), self.at(1), self.at(2)];
        self.position.column == 0 && matches!(&three, b"---" | b"...") && self.is_space_at(3)
    }
}
