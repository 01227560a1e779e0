//! Huffman-coded HPACK strings (RFC 7541 §5.2).

/// The number of symbols for each code length in bits (RFC 7541 appendix B). The code is canonical,
/// so shorter codes have smaller values.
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
/// The exclusive upper bound of the codes of each length, left-aligned in 32 bits.
const ENDS: [(u32, u64); SYMBOLS.len()] = ends();
/// The length of the code that starts with each byte, or 0 if the code is longer.
const SHORT_LENGTHS: [u8; 256] = short_lengths();
/// All bytes in the order of their codes.
const CHARACTERS: &[u8; 256] =
    b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ!\"()?'+|#>\0$@[]~^}<`{\\\
    \xc3\xd0\x80\x82\x83\xa2\xb8\xc2\xe0\xe2\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6\x81\x84\x85\x86\
    \x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9\x01\x87\x89\x8a\x8b\
    \x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef\x09\x8e\x90\
    \x91\x94\x9f\xab\xce\xd7\xe1\xec\xed\xc7\xcf\xea\xeb\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\
    \xff\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe\x02\x03\x04\x05\x06\x07\x08\
    \x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9\x0a\x0d\x16";
/// The Huffman code of `:` and its length in bits.
const COLON: (u8, u32) = (0x5c, 7);
/// The end-of-string symbol, which must not occur in a string (RFC 7541 §5.2).
const END: Symbol = Symbol {
    code: 0x3fff_ffff,
    bits: 30,
};

const fn ends() -> [(u32, u64); SYMBOLS.len()] {
    let mut ends = SYMBOLS;
    let mut index = 0;
    let mut end = 0;
    while index < SYMBOLS.len() {
        let (bits, count) = SYMBOLS[index];
        end += count << (32 - bits);
        ends[index].1 = end;
        index += 1;
    }
    ends
}

const fn short_lengths() -> [u8; 256] {
    let mut lengths = [0; 256];
    let mut byte = 0;
    let mut index = 0;
    while ENDS[index].0 <= u8::BITS {
        lengths[byte] = ENDS[index].0 as u8;
        byte += 1;
        if (byte as u64) << 24 == ENDS[index].1 {
            index += 1;
        }
    }
    lengths
}

/// Returns an upper bound for the decoded length.
pub(super) fn length_max(bytes: &[u8]) -> usize {
    bytes.len() * 8 / SYMBOLS[0].0 as usize
}

/// One encoded byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Symbol {
    code: u64,
    bits: u32,
}

impl Symbol {
    /// Returns true if the code is longer than a byte. Letters, digits and `/` have short codes.
    pub(super) fn is_long(self) -> bool {
        self.bits > u8::BITS
    }

    /// Returns the decoded byte, or `None` for [`END`].
    pub(super) fn character(self) -> Option<u8> {
        let mut before = 0;
        let mut start = 0;
        for ((_, count), (_, end)) in SYMBOLS
            .into_iter()
            .zip(ENDS)
            .take_while(|((bits, _), _)| *bits < self.bits)
        {
            before += count;
            start = end;
        }
        CHARACTERS
            .get((before + self.code - (start >> (32 - self.bits))) as usize)
            .copied()
    }

    fn of(character: u8) -> Option<Symbol> {
        let mut rank = CHARACTERS.iter().position(|other| *other == character)? as u64;
        for ((bits, count), (_, end)) in SYMBOLS.into_iter().zip(ENDS) {
            if rank < count {
                return Some(Symbol {
                    code: (end >> (32 - bits)) - count + rank,
                    bits,
                });
            }
            rank -= count;
        }
        None
    }
}

pub(super) fn starts_with_colon(bytes: &[u8]) -> bool {
    bytes
        .first()
        .is_some_and(|first| first >> (u8::BITS - COLON.1) == COLON.0)
}

/// Calls `visit` with each symbol. Returns the symbol count, or `None` if the string is invalid.
pub(super) fn scan(bytes: &[u8], mut visit: impl FnMut(Symbol)) -> Option<usize> {
    let mut count = 0;
    let mut rest = bytes.iter();
    // The buffered bits (left-aligned) and the bit count.
    let mut bits = 0_u64;
    let mut held = 0;
    loop {
        if held < END.bits {
            while held <= u64::BITS - u8::BITS
                && let Some(byte) = rest.next()
            {
                bits |= u64::from(*byte) << (u64::BITS - u8::BITS - held);
                held += u8::BITS;
            }
        }
        let next = bits >> 32;
        let length = match SHORT_LENGTHS[(next >> 24) as usize] {
            0 => ENDS.iter().find(|(_, end)| next < *end)?.0,
            short => u32::from(short),
        };
        // The remaining bits are padding (RFC 7541 §5.2).
        if length > held {
            return Some(count);
        }
        let symbol = Symbol {
            code: next >> (32 - length),
            bits: length,
        };
        if symbol == END {
            return None;
        }
        visit(symbol);
        count += 1;
        bits <<= length;
        held -= length;
    }
}

/// Decodes a string, or returns `None` if it or its padding is invalid.
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(length_max(bytes));
    let mut padding = bytes.len() * 8;
    scan(bytes, |symbol| {
        padding -= symbol.bits as usize;
        text.extend(symbol.character());
    })?;
    let ones = bytes.last().map_or(0, |last| last.trailing_ones() as usize);
    if padding > ones.min(7) {
        return None;
    }
    Some(text)
}

pub(super) fn encode(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut bits = 0_u64;
    let mut held = 0;
    for symbol in text.iter().copied().filter_map(Symbol::of) {
        (bits, held) = (bits << symbol.bits | symbol.code, held + symbol.bits);
        while held >= u8::BITS {
            held -= u8::BITS;
            bytes.push((bits >> held) as u8);
        }
    }
    if held > 0 {
        bytes.push((bits << (u8::BITS - held)) as u8 | u8::MAX >> held);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_encoded_and_decoded() {
        // RFC 7541 C.4.1.
        assert_eq!(
            encode(b"www.example.com"),
            b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"
        );
        for first in 0..=u8::MAX {
            let text: Vec<u8> = (first..=u8::MAX).collect();
            assert_eq!(decode(&encode(&text)), Some(text));
        }
        assert_eq!(encode(b"\t"), b"\xff\xff\xea");
    }

    #[test]
    fn the_code_is_complete() {
        assert_eq!(ENDS[ENDS.len() - 1], (30, 1 << 32));
        assert_eq!(SYMBOLS.iter().map(|(_, count)| count).sum::<u64>(), 257);
    }
}
