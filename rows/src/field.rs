//! A repeated field of protobuf whose elements are serialised messages.

/// Protobuf's wire type of a field with a length.
pub const LENGTH_DELIMITED: u64 = 2;

/// The elements so far, each with the tag and its length.
#[derive(Default)]
pub struct Field {
    tag: u64,
    pub joined: Vec<u8>,
}

impl Field {
    pub fn new(number: u32) -> Self {
        Field { tag: u64::from(number) << 3 | LENGTH_DELIMITED, joined: Vec::new() }
    }

    pub fn push(&mut self, message: &[u8]) {
        push_varint(&mut self.joined, self.tag);
        push_varint(&mut self.joined, message.len() as u64);
        self.joined.extend_from_slice(message);
    }
}

pub fn push_varint(output: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        output.push(number as u8 | 0x80);
        number >>= 7;
    }
    output.push(number as u8);
}
