//! The message mvccpb.KeyValue (<https://protobuf.dev/programming-guides/encoding/>), in two orders of its fields.
//!
//! etcd writes the fields in the order of their numbers. state.db has the value last, so that SQL can cut it off
//! (`etcd_server/machine/writer.py`).

use crate::field::{LENGTH_DELIMITED, push_varint};

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const FIXED_32: u64 = 5;

const KEY: u64 = 1;
const CREATE_REVISION: u64 = 2;
const MOD_REVISION: u64 = 3;
const VERSION: u64 = 4;
const VALUE: u64 = 5;
const LEASE: u64 = 6;
const LAST_FIELD: u64 = (1 << 29) - 1;

#[derive(Default)]
pub struct KeyValue<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

impl<'a> KeyValue<'a> {
    /// None if the bytes are no message. Unknown fields are skipped.
    pub fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut found = KeyValue::default();
        while !rest.is_empty() {
            let tag = take_varint(&mut rest)?;
            match (tag >> 3, tag & 7) {
                (number, _) if number == 0 || number > LAST_FIELD => return None,
                (KEY, LENGTH_DELIMITED) => found.key = take_bytes(&mut rest)?,
                (CREATE_REVISION, VARINT) => found.create_revision = take_varint(&mut rest)? as i64,
                (MOD_REVISION, VARINT) => found.mod_revision = take_varint(&mut rest)? as i64,
                (VERSION, VARINT) => found.version = take_varint(&mut rest)? as i64,
                (VALUE, LENGTH_DELIMITED) => found.value = take_bytes(&mut rest)?,
                (LEASE, VARINT) => found.lease = take_varint(&mut rest)? as i64,
                (_, VARINT) => _ = take_varint(&mut rest)?,
                (_, LENGTH_DELIMITED) => _ = take_bytes(&mut rest)?,
                (_, FIXED_64) => rest = rest.get(8..)?,
                (_, FIXED_32) => rest = rest.get(4..)?,
                _ => return None,
            }
        }
        Some(found)
    }

    pub fn write_as_etcd(&self, output: &mut Vec<u8>) {
        self.write_key_and_revisions(output);
        push_bytes(output, VALUE, self.value);
        push_integer(output, LEASE, self.lease);
    }

    pub fn write_value_last(&self, output: &mut Vec<u8>) {
        self.write_key_and_revisions(output);
        push_integer(output, LEASE, self.lease);
        push_bytes(output, VALUE, self.value);
    }

    fn write_key_and_revisions(&self, output: &mut Vec<u8>) {
        push_bytes(output, KEY, self.key);
        push_integer(output, CREATE_REVISION, self.create_revision);
        push_integer(output, MOD_REVISION, self.mod_revision);
        push_integer(output, VERSION, self.version);
    }
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let size = usize::try_from(take_varint(rest)?).ok()?;
    rest.split_off(..size)
}

/// proto3 omits a field that is 0.
fn push_integer(output: &mut Vec<u8>, field: u64, number: i64) {
    if number != 0 {
        push_varint(output, field << 3 | VARINT);
        push_varint(output, number as u64);
    }
}

/// proto3 omits a field that is empty.
fn push_bytes(output: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        push_varint(output, field << 3 | LENGTH_DELIMITED);
        push_varint(output, bytes.len() as u64);
        output.extend_from_slice(bytes);
    }
}
