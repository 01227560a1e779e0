//! A partial HPACK decoder (RFC 7541) that determines the size of each field and whether the field
//! is a pseudo-header.
//!
//! h2 decodes header blocks but does not report all problems (see `blocks`). To detect the
//! unreported ones, this module tracks the dynamic table without storing its strings, and reads
//! Huffman-coded strings only to count their symbols. The only string that is kept is a `:path`
//! that needs escaping (see `raw_target`).

use std::collections::VecDeque;
use std::rc::Rc;

use http::uri::PathAndQuery;

use super::raw_target::{self, Patch};
use crate::connection::huffman;

/// The default size limit of the dynamic table in bytes (RFC 9113 §6.5.2).
const TABLE_BYTES_MAX: usize = 4096;
/// The per-field overhead in bytes, which is added to the length of the name and value (RFC 7541
/// 4.1).
const FIELD_OVERHEAD: usize = 32;
/// The maximum number of continuation bytes in an integer, the same as in h2.
const NUMBER_BYTES_MAX: u32 = 4;
/// The length of the name `:path`. No other pseudo-header name has this length.
const PATH_BYTES: usize = 5;
/// The coded length from which an estimate is cheaper than counting the symbols.
const ESTIMATED_BYTES_MIN: usize = 16;

/// The static table (RFC 7541 appendix A).
const STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// A summary of one header block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outline {
    /// The number of fields.
    pub(super) fields: usize,
    /// The total size of the fields, as defined in RFC 9113 §6.5.2. Below the reader's limit, this is an upper bound.
    pub(super) bytes: usize,
    /// Whether the block contains a pseudo-header.
    pub(super) has_pseudo: bool,
    /// Whether a pseudo-header follows a regular header.
    pub(super) is_disordered: bool,
    /// Whether `:path` contains a `#`.
    pub(super) has_fragment: bool,
    /// The escaped `:path`, if it needs escaping.
    pub(super) escaped: Option<Rc<PathAndQuery>>,
    /// The substitute for `:path` that h2 reads. `None` if the path comes from the dynamic table.
    pub(super) patch: Option<Box<Patch>>,
    /// Whether the block contains a regular header.
    has_regular: bool,
}

/// The size and properties of a field, without its text.
#[derive(Debug, Clone)]
struct Field {
    name: Name,
    value_bytes: usize,
    /// Whether the value contains a `#`. Like `escaped`, this is set only for `:path`.
    has_hash: bool,
    escaped: Option<Rc<PathAndQuery>>,
}

#[derive(Debug, Clone, Copy)]
struct Name {
    bytes: usize,
    is_pseudo: bool,
}

impl Name {
    fn is_path(self) -> bool {
        self.is_pseudo && self.bytes == PATH_BYTES
    }
}

impl Field {
    fn size(&self) -> usize {
        self.name.bytes + self.value_bytes + FIELD_OVERHEAD
    }
}

/// The decoder state for one direction of a connection.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    /// The dynamic table, newest entry first (RFC 7541 §2.3.2).
    table: VecDeque<Field>,
    table_bytes: usize,
    table_bytes_max: usize,
    /// The lowest size of a block that must be known exactly.
    limit: usize,
}

impl Default for Reader {
    fn default() -> Reader {
        Reader::new(0)
    }
}

impl Reader {
    pub(super) fn new(limit: usize) -> Reader {
        Reader {
            table: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES_MAX,
            limit,
        }
    }

    /// Summarises the next block. Returns `None` if the block is invalid, in which case later
    /// blocks cannot be decoded either.
    pub(super) fn read(&mut self, block: &[u8]) -> Option<Outline> {
        let mut outline = Outline::default();
        self.read_into(block, &mut outline)?;
        Some(outline)
    }

    /// Returns the patch for the first fragment of the next block. The fragment may end in the
    /// middle of a field.
    pub(super) fn patch_for(&self, fragment: &[u8]) -> Option<Box<Patch>> {
        let mut outline = Outline::default();
        self.clone().read_into(fragment, &mut outline);
        outline.patch
    }

    fn read_into(&mut self, mut block: &[u8], outline: &mut Outline) -> Option<()> {
        let mut estimated = Vec::new();
        while let Some(&first) = block.first() {
            // RFC 7541 §6.
            let field = match first {
                0x80.. => self.field(number(&mut block, 7)?)?,
                0x40.. => {
                    let field = self.literal(&mut block, 6, outline, |value| value.scan(|_| {}))?;
                    self.insert(field.clone());
                    field
                }
                0x20.. => {
                    self.table_bytes_max =
                        number(&mut block, 5).filter(|bytes| *bytes <= TABLE_BYTES_MAX)?;
                    self.shrink(self.table_bytes_max);
                    continue;
                }
                // The table does not depend on this field's size, and h2 rejects an invalid code.
                _ => self.literal(&mut block, 4, outline, |value| {
                    if !value.is_coded || value.bytes.len() < ESTIMATED_BYTES_MIN {
                        return value.scan(|_| {});
                    }
                    estimated.push(value);
                    Some(huffman::length_max(value.bytes))
                })?,
            };
            outline.is_disordered |= field.name.is_pseudo && outline.has_regular;
            outline.has_regular |= !field.name.is_pseudo;
            outline.fields += 1;
            outline.bytes += field.size();
            outline.has_pseudo |= field.name.is_pseudo;
            outline.has_fragment |= field.has_hash;
            if field.escaped.is_some() {
                outline.escaped = field.escaped;
            }
        }
        if outline.bytes >= self.limit {
            for value in estimated {
                outline.bytes -= huffman::length_max(value.bytes) - value.scan(|_| {})?;
            }
        }
        Some(())
    }

    fn literal<'b>(
        &self,
        block: &mut &'b [u8],
        prefix: u32,
        outline: &mut Outline,
        length: impl FnOnce(Text<'b>) -> Option<usize>,
    ) -> Option<Field> {
        let name = match number(block, prefix)? {
            0 => {
                let name = Text::take(block)?;
                // h2 may skip a field with an empty name, so its dynamic table could diverge from
                // ours.
                let bytes = name.scan(|_| {}).filter(|bytes| *bytes > 0)?;
                Name {
                    bytes,
                    is_pseudo: name.is_pseudo(),
                }
            }
            index => self.field(index)?.name,
        };
        let value = Text::take(block)?;
        if !name.is_path() {
            return Some(Field {
                name,
                value_bytes: length(value)?,
                has_hash: false,
                escaped: None,
            });
        }
        let mut has_hash = false;
        let mut is_raw = false;
        let mut escaped = None;
        let value_bytes = value.scan(|character| {
            has_hash |= character == b'#';
            is_raw |= !character.is_ascii() || raw_target::substitute(character).is_some();
        })?;
        if is_raw && let Some((target, bytes)) = raw_target::rewrite(value.bytes, value.is_coded) {
            outline.patch = Some(Box::new(Patch {
                bytes,
                following: block.len(),
            }));
            escaped = Some(Rc::new(target));
        }
        Some(Field {
            name,
            value_bytes,
            has_hash,
            escaped,
        })
    }

    fn field(&self, index: usize) -> Option<Field> {
        let index = index.checked_sub(1)?;
        let Some((name, value)) = STATIC.get(index) else {
            return self.table.get(index - STATIC.len()).cloned();
        };
        let name = Name {
            bytes: name.len(),
            is_pseudo: name.starts_with(':'),
        };
        Some(Field {
            name,
            value_bytes: value.len(),
            has_hash: false,
            escaped: None,
        })
    }

    /// Adds a field and evicts the oldest entries to make room. Adding a field that is larger than
    /// the table empties the table (RFC 7541 §4.4).
    fn insert(&mut self, field: Field) {
        let size = field.size();
        self.shrink(self.table_bytes_max.saturating_sub(size));
        if size <= self.table_bytes_max {
            self.table_bytes += size;
            self.table.push_front(field);
        }
    }

    fn shrink(&mut self, bytes: usize) {
        while self.table_bytes > bytes
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.size();
        }
    }
}

/// A string literal (RFC 7541 §5.2).
#[derive(Debug, Clone, Copy)]
struct Text<'a> {
    bytes: &'a [u8],
    is_coded: bool,
}

impl<'a> Text<'a> {
    fn take(block: &mut &'a [u8]) -> Option<Text<'a>> {
        let is_coded = block.first()? & 0x80 != 0;
        let length = number(block, 7)?;
        let (bytes, rest) = block.split_at_checked(length)?;
        *block = rest;
        Some(Text { bytes, is_coded })
    }

    fn is_pseudo(self) -> bool {
        match self.is_coded {
            true => huffman::starts_with_colon(self.bytes),
            false => self.bytes.starts_with(b":"),
        }
    }

    /// Returns the decoded length. Calls `visit` for every character that has a
    /// [long](huffman::Symbol::is_long) code, and possibly for other characters.
    fn scan(self, mut visit: impl FnMut(u8)) -> Option<usize> {
        if !self.is_coded {
            self.bytes.iter().copied().for_each(visit);
            return Some(self.bytes.len());
        }
        huffman::scan(self.bytes, |symbol| {
            if symbol.is_long()
                && let Some(character) = symbol.character()
            {
                visit(character);
            }
        })
    }
}

/// Reads an integer that starts in the low `prefix` bits of the next byte (RFC 7541 §5.1).
pub(crate) fn number(block: &mut &[u8], prefix: u32) -> Option<usize> {
    let (first, rest) = block.split_first()?;
    *block = rest;
    let all = u8::MAX >> (u8::BITS - prefix);
    let mut value = usize::from(first & all);
    if value < usize::from(all) {
        return Some(value);
    }
    for position in 0..NUMBER_BYTES_MAX {
        let (byte, rest) = block.split_first()?;
        *block = rest;
        value += usize::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: String = hex.split_whitespace().collect();
        (0..digits.len() / 2)
            .map(|at| u8::from_str_radix(&digits[2 * at..][..2], 16).unwrap())
            .collect()
    }

    /// Uses the three example requests from RFC 7541 C.3 (plain) and C.4 (Huffman-coded).
    #[test]
    fn sizes_match_the_rfc_examples() {
        let plain = [
            "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
            "8286 84be 5808 6e6f 2d63 6163 6865",
            "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
        ];
        let coded = [
            "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
            "8286 84be 5886 a8eb 1064 9cbf",
            "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
        ];
        for blocks in [plain, coded] {
            let mut reader = Reader::default();
            // The table sizes are from the RFC. The header-list sizes are computed from the example
            // fields.
            for (block, fields, list, table) in [
                (blocks[0], 4, 180, 57),
                (blocks[1], 5, 233, 110),
                (blocks[2], 5, 245, 164),
            ] {
                let found = reader
                    .read(&bytes(block))
                    .map(|it| (it.fields, it.bytes, it.has_pseudo, it.has_fragment));
                assert_eq!(found, Some((fields, list, true, false)), "{block}");
                assert_eq!(reader.table_bytes, table, "{block}");
            }
        }
    }

    /// Uses the examples from RFC 7541 C.6.1 to C.6.3, with a 256-byte table.
    #[test]
    fn old_entries_are_evicted_from_a_full_table() {
        let mut reader = Reader::default();
        assert_eq!(reader.read(&bytes("3f e1 01")), Some(Outline::default()));
        let responses = [
            (
                "4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 \
                 2d1b ff6e 919d 29ad 1718 63c7 8f0b 97c8 e9ae 82ae 43d3",
                222,
                4,
            ),
            ("4883 640e ffc1 c0bf", 222, 4),
            (
                "88c1 6196 d07a be94 1054 d444 a820 0595 040b 8166 e084 a62d 1bff c05a 839b d9ab \
                 77ad 94e7 821d d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36 72c1 ab27 0fb5 291f \
                 9587 3160 65c0 03ed 4ee5 b106 3d50 07",
                215,
                3,
            ),
        ];
        for (block, table, entries) in responses {
            reader.read(&bytes(block)).unwrap();
            assert_eq!((reader.table_bytes, reader.table.len()), (table, entries));
        }
        // A field that is larger than the table, then a table of size zero.
        reader
            .read(&[&[0x40, 1, b'x', 0x7f, 0x81, 1][..], &[b'y'; 256]].concat())
            .unwrap();
        assert_eq!((reader.table_bytes, reader.table.len()), (0, 0));
        reader.read(&bytes("20 40 01 78 01 79")).unwrap();
        assert_eq!(reader.table.len(), 0);
    }

    #[test]
    fn pseudo_fields_and_fragments_are_found_however_they_are_written() {
        let mut reader = Reader::default();
        let mut has = |block: &str| {
            reader
                .read(&bytes(block))
                .map(|outline| (outline.has_pseudo, outline.has_fragment))
        };
        // `/a#b` with an indexed name and with a literal name, each plain and Huffman-coded.
        for block in [
            "04 04 2f612362",
            "04 84 607f f51f",
            "00 05 3a70617468 04 2f612362",
            "00 84 b958d33f 84 607ff51f",
        ] {
            assert_eq!(has(block), Some((true, true)), "{block}");
        }
        // A `#` in another field, or no `#` at all.
        assert_eq!(has("01 04 2f612362"), Some((true, false)));
        assert_eq!(has("00 01 78 04 2f612362"), Some((false, false)));
        assert_eq!(has("04 01 2f"), Some((true, false)));
        assert_eq!(has("00 05 7061746833 01 23"), Some((false, false)));
        // Add the field to the table, then refer to it by index.
        assert_eq!(has("44 04 2f612362"), Some((true, true)));
        assert_eq!(has("be"), Some((true, true)));
        // The same indexed name with a different value.
        assert_eq!(has("0f 2f 01 2f"), Some((true, false)));
    }

    #[test]
    fn an_estimate_decides_no_limit_and_does_not_enter_the_table() {
        // These have codes of 5, 8 and 13 bits.
        for character in *b"aX~" {
            let value = huffman::encode(&[character; 60]);
            let field = |kind| [&[kind, 1, b'x', 0x80 | value.len() as u8][..], &value].concat();
            let block = [field(0), field(0x40), field(0x10), vec![0xbe]].concat();
            let exact = 4 * 93;
            for limit in 0..600 {
                let mut reader = Reader::new(limit);
                let bytes = reader.read(&block).unwrap().bytes;
                assert!(
                    bytes == exact || (exact..limit).contains(&bytes),
                    "{limit}: {bytes}"
                );
                assert_eq!(reader.table_bytes, 93);
            }
            let far = Reader::new(600).read(&block).unwrap();
            assert_eq!(far.bytes > exact, character != b'a');
        }
    }

    #[test]
    fn pseudo_header_after_regular_header_is_detected() {
        let is_disordered = |block: &str| {
            Reader::default()
                .read(&bytes(block))
                .map(|outline| outline.is_disordered)
        };
        assert_eq!(is_disordered("82 84 00 01 78 01 79"), Some(false));
        assert_eq!(is_disordered("82 00 01 78 01 79 84"), Some(true));
    }

    #[test]
    fn invalid_blocks_are_rejected() {
        for block in [
            "80",
            "ff ff ff ff ff 0f",
            "be",
            "3f e2 1f",
            "00 02 78",
            "00",
            "40 01",
            "00 01 78 84 ff ff ff ff",
            "ff",
            "40 00 01 79",
            "00 80 00",
        ] {
            assert_eq!(Reader::default().read(&bytes(block)), None, "{block}");
        }
        assert_eq!(
            Reader::default().read(&bytes("3f e1 1f")),
            Some(Outline::default())
        );
    }
}
