//! Removes from a header block each `:authority` that `h2` would refuse. No option of `h2` (0.4) replaces this:
//! its server parses the authority while it decodes a request and resets the stream on an error (hyperium/h2
//! issue 442; pull request 487 is not merged).
//!
//! Servers written in Go accept any value, and gRPC clients send many that are no part of a URL: the path of a
//! Unix socket, `http://host:port`, `ipv4:host:port,host:port`, `#initially=[host:port]`, or an empty one.
//! `h2` accepts a request without an authority.
//!
//! If the client has added a removed field to its dynamic table (RFC 7541, section 2.3.2), the table of `h2`
//! lacks this entry. So later references to it are removed too, and those to older entries get a lower index.
//! Sizes need not be followed: `h2` stores a part of what the client stores, so it evicts no entry earlier.

use std::borrow::Cow;

use http::uri::Authority;

/// The index of `:authority` in the static table.
const AUTHORITY: usize = 1;
/// The index of the newest entry of the dynamic table.
const NEWEST: usize = 62;

/// What is known about the dynamic table of a client: a bit for each entry, the lowest for the newest. A table of
/// 4,096 bytes has at most 128 entries.
#[derive(Debug, Default)]
pub struct Table {
    /// The entries whose name is `:authority`.
    authorities: u128,
    /// Those of them that `h2` has not seen.
    removed: u128,
}

/// What `h2` receives of one field.
enum Verdict {
    Keep,
    Remove,
    /// The field with another index, which has this many bits in the first byte; the old one has `index_bytes`.
    Renumber {
        index: usize,
        prefix_bits: u32,
        index_bytes: usize,
    },
}

impl Table {
    /// A complete header block as `h2` must receive it. From a malformed field on, the block is left for `h2` to
    /// refuse.
    pub fn filter<'a>(&mut self, block: &'a [u8]) -> Cow<'a, [u8]> {
        let mut filtered = Vec::new();
        let (mut copied, mut place) = (0, 0);
        loop {
            let begin = place;
            let Some(verdict) = self.next_field(block, &mut place) else { break };
            if matches!(verdict, Verdict::Keep) {
                continue;
            }
            filtered.extend_from_slice(&block[copied..begin]);
            copied = place;
            if let Verdict::Renumber { index, prefix_bits, index_bytes } = verdict {
                write_integer(&mut filtered, block[begin], prefix_bits, index);
                copied = begin + index_bytes;
            }
        }
        if copied == 0 {
            return Cow::Borrowed(block);
        }
        filtered.extend_from_slice(&block[copied..]);
        Cow::Owned(filtered)
    }

    /// Parses one field (RFC 7541, section 6) and advances `place`.
    fn next_field(&mut self, block: &[u8], place: &mut usize) -> Option<Verdict> {
        const INDEXED: u32 = 7;
        const ADDED: u32 = 6;
        const TABLE_SIZE: u32 = 5;
        let begin = *place;
        let prefix_bits = match *block.get(begin)? {
            0x80.. => INDEXED,
            0x40.. => ADDED,
            0x20.. => TABLE_SIZE,
            _ => 4,
        };
        let given = integer(block, place, prefix_bits)?;
        if prefix_bits == TABLE_SIZE {
            return Some(Verdict::Keep);
        }
        let index_bytes = *place - begin;
        let entry = match given.checked_sub(NEWEST) {
            Some(age) => 1u128.checked_shl(u32::try_from(age).ok()?)?,
            None => 0,
        };
        let names_removed = self.removed & entry != 0;
        let newer_removed = (self.removed & entry.saturating_sub(1)).count_ones() as usize;
        let index = if names_removed { AUTHORITY } else { given - newer_removed };
        // The authority of the static table is empty.
        let mut is_removed = names_removed || given == AUTHORITY;
        if prefix_bits != INDEXED {
            let is_authority = match given {
                0 => string(block, place)?.is_authority_name(),
                _ => given == AUTHORITY || self.authorities & entry != 0,
            };
            let value = string(block, place)?;
            is_removed = is_authority && !value.is_valid_authority();
            if prefix_bits == ADDED {
                self.authorities = self.authorities << 1 | u128::from(is_authority);
                self.removed = self.removed << 1 | u128::from(is_removed);
            }
        }
        Some(if is_removed {
            Verdict::Remove
        } else if index == given {
            Verdict::Keep
        } else {
            Verdict::Renumber { index, prefix_bits, index_bytes }
        })
    }
}

fn integer(block: &[u8], place: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mask = (1usize << prefix_bits) - 1;
    let mut value = usize::from(*block.get(*place)?) & mask;
    *place += 1;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*block.get(*place)?);
        *place += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Appends an integer, after the bits of `first` that precede its prefix.
fn write_integer(block: &mut Vec<u8>, first: u8, prefix_bits: u32, value: usize) {
    let mask = (1u8 << prefix_bits) - 1;
    block.push(first & !mask | value.min(mask.into()) as u8);
    if let Some(mut rest) = value.checked_sub(mask.into()) {
        while rest >= 0x80 {
            block.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        block.push(rest as u8);
    }
}

/// A name or a value, as it was sent.
enum Text<'a> {
    Plain(&'a [u8]),
    Huffman(&'a [u8]),
}

fn string<'a>(block: &'a [u8], place: &mut usize) -> Option<Text<'a>> {
    let is_huffman = block.get(*place)? & 0x80 != 0;
    let length = integer(block, place, 7)?;
    let bytes = block.get(*place..)?.get(..length)?;
    *place += length;
    Some(if is_huffman { Text::Huffman(bytes) } else { Text::Plain(bytes) })
}

impl Text<'_> {
    /// A text has only one form in the Huffman code.
    fn is_authority_name(&self) -> bool {
        matches!(self, Text::Plain(b":authority") | Text::Huffman(b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f"))
    }

    fn is_valid_authority(&self) -> bool {
        match self {
            Text::Plain(text) => Authority::try_from(*text).is_ok(),
            Text::Huffman(code) => decode(code).is_some_and(|text| Text::Plain(&text).is_valid_authority()),
        }
    }
}

/// The characters by the length of their Huffman code, in the order of the codes (RFC 7541, appendix B). No
/// character with a longer code is valid in an authority.
const BY_CODE_BITS: [&[u8]; 14] = [
    b"",
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// Decodes a text; None if it has a rarer character. The code is canonical: the codes of one length are
/// consecutive numbers, and follow those of the shorter lengths.
fn decode(code: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(2 * code.len());
    let (mut length, mut rank) = (0, 0);
    for bit in code.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from(byte >> shift & 1))) {
        (length, rank) = (length + 1, 2 * rank + bit);
        let characters = BY_CODE_BITS.get(length)?;
        match characters.get(rank) {
            Some(character) => {
                text.push(*character);
                (length, rank) = (0, 0);
            }
            None => rank -= characters.len(),
        }
    }
    // What is left is padding, which `h2` checks.
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_specification_is_decoded() {
        let code = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decode(code).unwrap(), b"www.example.com");
        assert_eq!(decode(b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f").unwrap(), b":authority");
        assert_eq!(decode(b"\xff\xfe"), None);
    }

    #[test]
    fn integers_are_read_as_they_were_written() {
        for prefix_bits in [4, 6, 7] {
            for value in 0..400 {
                let mut block = Vec::new();
                write_integer(&mut block, 0x80, prefix_bits, value);
                let mut place = 0;
                assert_eq!(integer(&block, &mut place, prefix_bits), Some(value));
                assert_eq!((place, block[0] >> prefix_bits), (block.len(), 0x80 >> prefix_bits));
            }
        }
    }

    #[test]
    fn references_follow_the_removed_entries() {
        let mut table = Table::default();
        for (block, filtered) in [
            // Entries: x, then an authority that is a path.
            (&b"\x40\x01x\x01/\x41\x02/a\x83"[..], &b"\x40\x01x\x01/\x83"[..]),
            // Both by their index, and the empty authority of the static table.
            (b"\xbe\xbf\x81", b"\xbe"),
            // Their names with other values.
            (b"\x0f\x2f\x01a\x0f\x30\x01/", b"\x01\x01a\x0f\x2f\x01/"),
            // A valid authority stays. A reference to its name is an authority, too.
            (b"\x41\x01a\x7e\x00\xbf\xc1", b"\x41\x01a\xbe\xbf"),
        ] {
            assert_eq!(table.filter(block), filtered);
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic_or_grow() {
        let mut table = Table::default();
        let mut state = 1u64;
        for _ in 0..100_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let block = [&b"\x41\x00"[..(state >> 63) as usize * 2], &state.to_le_bytes()[2..]].concat();
            assert!(table.filter(&block).len() <= block.len());
        }
    }
}
