//! Measures the nesting depth of YAML flow collections before the document is parsed.
//!
//! libyaml visits every open collection for each token, and it scans a whole document before
//! excessive depth is rejected. Scanning 128 KiB of repeated `{a: ` takes seconds, and 8 MiB would
//! take hours, so the depth must be checked without libyaml.
//!
//! Whether a bracket opens a collection or is part of a scalar or comment depends on the preceding
//! text. [`Scanner`] therefore finds exactly the same token boundaries as libyaml's scanner
//! (`yaml_parser_fetch_next_token` and its callees, for YAML 1.1). Any difference could be used to
//! hide brackets, so there are only two simplifications. The scanner stores no values, and it skips
//! invalid input, which is safe because libyaml reads nothing after an error.

mod characters;
mod scalars;

/// The maximum number of open collections. The parser also rejects deeper nesting, but it does so
/// slowly.
pub(super) const DEPTH_MAX: usize = 128;

/// The maximum length of a simple key, in bytes.
const KEY_BYTES_MAX: usize = 1024;

/// Returns the zero-based line on which the flow depth first exceeds [`DEPTH_MAX`], if any.
pub(super) fn too_deep_at(text: &[u8]) -> Option<usize> {
    let mut scanner = Scanner::new(text);
    while scanner.token() {
        if scanner.depth > DEPTH_MAX {
            return Some(scanner.position.line);
        }
    }
    None
}

/// Returns the byte offsets of all brackets that open flow collections.
#[cfg(test)]
pub(super) fn openings(text: &[u8]) -> Vec<usize> {
    let mut scanner = Scanner::new(text);
    let mut found = Vec::new();
    let mut depth = 0;
    while scanner.token() {
        if scanner.depth > depth {
            found.push(scanner.position.byte - 1);
        }
        depth = scanner.depth;
    }
    found
}

#[derive(Debug, Clone, Copy)]
struct TextPosition {
    byte: usize,
    line: usize,
    /// The column, counted in characters.
    column: usize,
}

/// A scanner that finds token boundaries and tracks the flow depth.
struct Scanner<'a> {
    text: &'a [u8],
    position: TextPosition,
    /// The number of open flow collections.
    depth: usize,
    /// The column of the current block collection plus one, or 0 if there is none.
    indent: usize,
    /// The `indent` values of the enclosing block collections.
    indents: Vec<usize>,
    /// The start of a possible simple key outside flow collections.
    key: Option<TextPosition>,
    is_key_allowed: bool,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a [u8]) -> Scanner<'a> {
        let position = TextPosition {
            byte: 0,
            line: 0,
            column: 0,
        };
        Scanner {
            text,
            position,
            depth: 0,
            indent: 0,
            indents: Vec::new(),
            key: None,
            is_key_allowed: true,
        }
    }

    /// Advances past the next token. Returns false at the end of the text.
    fn token(&mut self) -> bool {
        self.skip_to_token();
        let position = self.position;
        self.key = self
            .key
            .filter(|key| key.line == position.line && key.byte + KEY_BYTES_MAX >= position.byte);
        self.unroll(position.column + 1);
        let in_flow = self.depth > 0;
        match self.at(0) {
            0 => return false,
            b'%' if position.column == 0 => self.directive(),
            _ if self.is_marker() => {
                self.unroll(0);
                self.refuse_key();
                (0..3).for_each(|_| self.skip());
            }
            b'[' | b'{' => {
                self.save_key();
                self.depth += 1;
                self.is_key_allowed = true;
                self.skip();
            }
            b']' | b'}' => {
                self.remove_key();
                self.depth = self.depth.saturating_sub(1);
                self.is_key_allowed = false;
                self.skip();
            }
            b',' => {
                self.remove_key();
                self.is_key_allowed = true;
                self.skip();
            }
            b'-' if self.is_space_at(1) => {
                self.roll(position.column);
                self.remove_key();
                self.is_key_allowed = true;
                self.skip();
            }
            b'?' if in_flow || self.is_space_at(1) => {
                self.roll(position.column);
                self.remove_key();
                self.is_key_allowed = !in_flow;
                self.skip();
            }
            b':' if in_flow || self.is_space_at(1) => self.value(),
            b'*' | b'&' => {
                self.save_key();
                self.is_key_allowed = false;
                self.skip();
                self.skip_word();
            }
            b'!' => self.tag(),
            b'|' | b'>' if !in_flow => self.block_scalar(),
            quote @ (b'\'' | b'"') => self.quoted(quote),
            // libyaml stops with an error at these characters.
            b'|' | b'>' | b'%' | b'@' | b'`' | b'\t' => self.skip(),
            _ => self.plain(),
        }
        true
    }

    fn skip_to_token(&mut self) {
        loop {
            if self.position.column == 0
                && [self.at(0), self.at(1), self.at(2)] == [0xEF, 0xBB, 0xBF]
            {
                self.skip();
            }
            while self.at(0) == b' '
                || self.at(0) == b'\t' && (self.depth > 0 || !self.is_key_allowed)
            {
                self.skip();
            }
            if self.at(0) == b'#' {
                self.skip_line();
            }
            if !self.is_break() {
                return;
            }
            self.skip_break();
            self.is_key_allowed |= self.depth == 0;
        }
    }

    /// Opens a block collection at `column`, unless one is already open at that column or further
    /// right.
    fn roll(&mut self, column: usize) {
        if self.depth == 0 && self.indent < column + 1 {
            self.indents.push(self.indent);
            self.indent = column + 1;
        }
    }

    /// Closes the block collections that are indented by more than `indent`.
    fn unroll(&mut self, indent: usize) {
        while self.depth == 0 && self.indent > indent {
            self.indent = self.indents.pop().unwrap_or(0);
        }
    }

    fn save_key(&mut self) {
        if self.depth == 0 && self.is_key_allowed {
            self.key = Some(self.position);
        }
    }

    fn remove_key(&mut self) {
        if self.depth == 0 {
            self.key = None;
        }
    }

    fn refuse_key(&mut self) {
        self.remove_key();
        self.is_key_allowed = false;
    }

    fn value(&mut self) {
        let key = self.key.take_if(|_| self.depth == 0);
        match key {
            Some(key) => {
                self.roll(key.column);
                self.is_key_allowed = false;
            }
            // Inside a flow collection, this case only affects libyaml's errors.
            None => {
                self.roll(self.position.column);
                self.is_key_allowed = self.depth == 0;
            }
        }
        self.skip();
    }
}
