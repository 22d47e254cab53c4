//! An aggregate that joins rows to a repeated field of protobuf:
//!
//! ```sql
//! SELECT repeated_field(2, kv, 1048576) FROM revisions  -- number of the field, message, most bytes
//! ```
//!
//! It returns a blob, which is empty without rows. Beyond the most bytes the statement fails with SQLITE_TOOBIG.
//! `tests/properties/test_extension.py` compares it with `repeated_field` of `etcd_server/api/encoding.py`.

use rusqlite::functions::{Aggregate, Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, ffi};

/// Protobuf's wire type of a field with a length.
const LENGTH_DELIMITED: u64 = 2;

struct RepeatedField;

/// The state of one aggregation. The first and the last argument are those of its first row.
struct Field {
    tag: u64,
    most_bytes: usize,
    joined: Vec<u8>,
}

impl Aggregate<Field, Vec<u8>> for RepeatedField {
    fn init(&self, arguments: &mut Context<'_>) -> Result<Field> {
        let (number, most_bytes): (u32, u32) = (arguments.get(0)?, arguments.get(2)?);
        let tag = u64::from(number) << 3 | LENGTH_DELIMITED;
        Ok(Field { tag, most_bytes: most_bytes as usize, joined: Vec::new() })
    }

    fn step(&self, arguments: &mut Context<'_>, field: &mut Field) -> Result<()> {
        let message = arguments.get_raw(1).as_blob()?;
        push_varint(&mut field.joined, field.tag);
        push_varint(&mut field.joined, message.len() as u64);
        if field.joined.len() + message.len() > field.most_bytes {
            return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_TOOBIG), None));
        }
        field.joined.extend_from_slice(message);
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, field: Option<Field>) -> Result<Vec<u8>> {
        Ok(field.map(|field| field.joined).unwrap_or_default())
    }
}

fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Adds the aggregate to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_aggregate_function(c"repeated_field", 3, flags, RepeatedField)
}
