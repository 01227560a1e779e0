//! Encodes and decodes header blocks (RFC 9204).
//!
//! The gateway announces a dynamic table of size 0, and does not use the client's. A block therefore
//! depends on no other stream, and can neither wait for one nor be much larger when decoded.

use bytes::Bytes;

use super::static_table::STATIC;
use crate::connection::http2::hpack::number;
use crate::connection::huffman;

/// A header or a pseudo-header, which is not validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
    /// Whether no later hop may put it into a table.
    pub(crate) is_sensitive: bool,
}

/// Returns the fields of a block. An item is `None` if the block is invalid from there on.
pub(crate) fn decode(block: &Bytes) -> impl Iterator<Item = Option<Field>> {
    let mut rest = &block[..];
    // The first number counts the entries of the dynamic table, and the second has a sign.
    let is_valid = number(&mut rest, 8) == Some(0)
        && rest.first().is_some_and(|it| *it < 0x80)
        && number(&mut rest, 7).is_some();
    let fields = std::iter::from_fn(move || (!rest.is_empty()).then(|| field(block, &mut rest)));
    (!is_valid).then_some(None).into_iter().chain(fields)
}

/// Reads one field (RFC 9204 §4.5). `rest` is a part of `block`.
fn field(block: &Bytes, rest: &mut &[u8]) -> Option<Field> {
    let first = *rest.first()?;
    let (name, value, is_sensitive) = match first {
        0xc0.. => {
            let (name, value) = *STATIC.get(number(rest, 6)?)?;
            (name.into(), value.into(), false)
        }
        0x50..0x60 | 0x70..0x80 => {
            let (name, _) = *STATIC.get(number(rest, 4)?)?;
            (name.into(), text(block, rest, 7)?, first & 0x20 != 0)
        }
        0x20..0x40 => (
            text(block, rest, 3)?,
            text(block, rest, 7)?,
            first & 0x10 != 0,
        ),
        // All other forms refer to the dynamic table.
        _ => return None,
    };
    Some(Field {
        name,
        value,
        is_sensitive,
    })
}

/// Reads a string whose length starts in the low `prefix` bits. The next bit marks Huffman's code.
fn text(block: &Bytes, rest: &mut &[u8], prefix: u32) -> Option<Bytes> {
    let is_coded = rest.first()? & 1 << prefix != 0;
    let length = number(rest, prefix)?;
    let bytes = rest.split_off(..length)?;
    match is_coded {
        true => huffman::decode(bytes).map(Bytes::from),
        false => Some(block.slice_ref(bytes)),
    }
}

/// Encodes names and values, each with whether it is sensitive.
pub(crate) fn encode<'a>(fields: impl Iterator<Item = (&'a str, &'a [u8], bool)>) -> Vec<u8> {
    let mut block = Vec::with_capacity(256);
    block.extend([0, 0]);
    for (name, value, is_sensitive) in fields {
        let never_indexed = u8::from(is_sensitive);
        let Some(first) = STATIC.iter().position(|(own, _)| *own == name) else {
            put_text(&mut block, 0x20 | never_indexed << 4, 3, name.as_bytes());
            put_text(&mut block, 0, 7, value);
            continue;
        };
        let mut entries = STATIC[first..].iter().take_while(|(own, _)| *own == name);
        match entries.position(|(_, own)| !is_sensitive && own.as_bytes() == value) {
            Some(offset) => put_number(&mut block, 0xc0, 6, first + offset),
            None => {
                put_number(&mut block, 0x50 | never_indexed << 5, 4, first);
                put_text(&mut block, 0, 7, value);
            }
        }
    }
    block
}

fn put_text(block: &mut Vec<u8>, flags: u8, prefix: u32, text: &[u8]) {
    put_number(block, flags, prefix, text.len());
    block.extend_from_slice(text);
}

/// Appends an integer that starts in the low `prefix` bits of a byte with `flags` (RFC 7541 §5.1).
fn put_number(block: &mut Vec<u8>, flags: u8, prefix: u32, value: usize) {
    let all = (1_u8 << prefix) - 1;
    let Some(mut rest) = value.checked_sub(all.into()) else {
        return block.push(flags | value as u8);
    };
    block.push(flags | all);
    while rest >= 0x80 {
        block.push(0x80 | rest as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decoded(block: &[u8]) -> Option<Vec<Field>> {
        decode(&Bytes::copy_from_slice(block)).collect()
    }

    #[test]
    fn a_block_that_needs_a_dynamic_table_or_is_cut_short_is_invalid() {
        let coded = |last| [0, 0, 0x51, 0x81, last];
        assert_eq!(decoded(&coded(0x63)).unwrap()[0].value, "/");
        let blocks: [&[u8]; 11] = [
            &[],
            &[0],
            &[1, 0, 0xc1],
            &[0, 0x80, 0xc1],
            &[0, 0, 0x80],
            &[0, 0, 0x10],
            &[0, 0, 0x40, 0],
            &[0, 0, 0, 0],
            &[0, 0, 0xff, 36],
            &[0, 0, 0x51, 2, b'/'],
            &coded(0x62),
        ];
        for block in blocks {
            assert_eq!(decoded(block), None, "{block:?}");
        }
    }

    proptest! {
        #[test]
        fn fields_are_decoded_as_they_were_encoded(
            fields in prop::collection::vec((0..130_usize, "[a-z-]{0,20}",
                prop::option::of(".{0,200}"), any::<bool>()), 0..20)
        ) {
            let fields = Vec::from_iter(fields.iter().map(|(index, name, value, is_sensitive)| {
                let (name, of_table) = STATIC.get(*index).copied().unwrap_or((name, ""));
                (name, value.as_deref().unwrap_or(of_table).as_bytes(), *is_sensitive)
            }));
            let found = decoded(&encode(fields.iter().copied())).unwrap();
            let found = found.iter().map(|it| (str::from_utf8(&it.name).unwrap(), &it.value[..], it.is_sensitive));
            prop_assert_eq!(Vec::from_iter(found), fields);
        }

        #[test]
        fn any_block_is_refused_or_has_fields_of_a_bounded_size(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let block = Bytes::from([&[0, 0], &bytes[..]].concat());
            let sizes = decode(&block).map_while(|it| it).map(|it| it.name.len() + it.value.len());
            prop_assert!(sizes.sum::<usize>() <= 80 * bytes.len());
        }
    }
}
