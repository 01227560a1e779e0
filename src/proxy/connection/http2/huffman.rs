//! Strings in the Huffman code of HPACK (RFC 7541 5.2).

/// How many symbols of Huffman's code have so many bits (RFC 7541 appendix B). The code is canonical: shorter ones have the smaller numbers.
const SYMBOLS: [(u32, u64); 21] = [
    (5, 10),
    (6, 26),
    (7, 32),
    (8, 6),
    (10, 5),
    (11, 3),
    (12, 2),
    (13, 6),
    (14, 2),
    (15, 3),
    (19, 3),
    (20, 8),
    (21, 13),
    (22, 26),
    (23, 29),
    (24, 12),
    (25, 4),
    (26, 15),
    (27, 19),
    (28, 29),
    (30, 4),
];
/// By length, the first 32 bits that belong to a longer symbol.
const ENDS: [(u32, u64); SYMBOLS.len()] = ends();
/// The first symbols in the order of their codes. All printable ASCII characters are among them.
const CHARACTERS: &[u8] = b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ!\"()?'+|#>\0$@[]~^}<`{\\";
/// `:` in Huffman's code, of seven bits.
const COLON: (u8, u32) = (0x5c, 7);
/// The end in Huffman's code, of 30 bits. No text holds it (RFC 7541 5.2).
const END: Symbol = Symbol { code: 0x3fff_ffff, bits: 30 };

const fn ends() -> [(u32, u64); SYMBOLS.len()] {
    let mut ends = SYMBOLS;
    let (mut index, mut end) = (0, 0);
    while index < SYMBOLS.len() {
        let (bits, count) = SYMBOLS[index];
        end += count << (32 - bits);
        ends[index].1 = end;
        index += 1;
    }
    ends
}

/// One encoded byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Symbol {
    code: u64,
    bits: u32,
}

impl Symbol {
    /// Whether its code is longer than a byte. That of letters, digits and `/` is not.
    pub(super) fn is_long(self) -> bool {
        self.bits > u8::BITS
    }

    /// `None` for bytes that are not in [`CHARACTERS`].
    pub(super) fn character(self) -> Option<u8> {
        let (mut before, mut start) = (0, 0);
        for ((_, count), (_, end)) in SYMBOLS.into_iter().zip(ENDS).take_while(|((bits, _), _)| *bits < self.bits) {
            (before, start) = (before + count, end);
        }
        CHARACTERS.get((before + self.code - (start >> (32 - self.bits))) as usize).copied()
    }

    fn of(character: u8) -> Option<Symbol> {
        let mut rank = CHARACTERS.iter().position(|other| *other == character)? as u64;
        for ((bits, count), (_, end)) in SYMBOLS.into_iter().zip(ENDS) {
            if rank < count {
                return Some(Symbol { code: (end >> (32 - bits)) - count + rank, bits });
            }
            rank -= count;
        }
        None
    }
}

pub(super) fn starts_with_colon(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|first| first >> (u8::BITS - COLON.1) == COLON.0)
}

/// Calls `visit` with each symbol and returns their number. `None` if the string is invalid.
pub(super) fn scan(bytes: &[u8], mut visit: impl FnMut(Symbol)) -> Option<usize> {
    let (mut count, mut rest) = (0, bytes.iter());
    // The bits that are next, at the high end, and how many they are.
    let (mut bits, mut held) = (0_u64, 0);
    loop {
        while held <= u64::BITS - u8::BITS
            && let Some(byte) = rest.next()
        {
            bits |= u64::from(*byte) << (u64::BITS - u8::BITS - held);
            held += u8::BITS;
        }
        // What fills the last byte are ones (RFC 7541 5.2), and so it seems to go on.
        let next = (bits | u64::MAX.checked_shr(held).unwrap_or(0)) >> 32;
        let (length, _) = ENDS.into_iter().find(|(_, end)| next < *end)?;
        if length > held {
            return Some(count);
        }
        let symbol = Symbol { code: next >> (32 - length), bits: length };
        if symbol == END {
            return None;
        }
        visit(symbol);
        count += 1;
        bits <<= length;
        held -= length;
    }
}

/// `None` if the string is invalid or has a byte that is not in [`CHARACTERS`].
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let count = scan(bytes, |symbol| text.extend(symbol.character()))?;
    (count == text.len()).then_some(text)
}

/// `None` if `text` has a byte that is not in [`CHARACTERS`].
pub(super) fn encode(text: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut bits, mut held) = (Vec::new(), 0_u64, 0);
    for character in text {
        let symbol = Symbol::of(*character)?;
        (bits, held) = (bits << symbol.bits | symbol.code, held + symbol.bits);
        while held >= u8::BITS {
            held -= u8::BITS;
            bytes.push((bits >> held) as u8);
        }
    }
    if held > 0 {
        bytes.push((bits << (u8::BITS - held)) as u8 | u8::MAX >> held);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_text_is_encoded_and_decoded() {
        // RFC 7541 C.4.1.
        assert_eq!(encode(b"www.example.com").unwrap(), b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff");
        for first in b' '..=b'~' {
            let text: Vec<u8> = (first..=b'~').collect();
            assert_eq!(decode(&encode(&text).unwrap()), Some(text));
        }
        // A tab.
        assert_eq!((encode(b"\t"), decode(b"\xff\xff\xea")), (None, None));
    }

    #[test]
    fn the_code_is_whole() {
        assert_eq!(ENDS[ENDS.len() - 1], (30, 1 << 32));
        assert_eq!(SYMBOLS.iter().map(|(_, count)| count).sum::<u64>(), 257);
    }
}
