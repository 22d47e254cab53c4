//! A loadable extension of SQLite with one aggregate, which joins rows to a repeated field of protobuf:
//!
//! ```sql
//! SELECT repeated_field(2, kv, 1048576) FROM revisions  -- number of the field, message, most bytes
//! ```
//!
//! It returns a blob, which is empty without rows. Beyond the most bytes the statement fails with SQLITE_TOOBIG.
//!
//! The extension links no SQLite: it uses that of the connection, because two copies in one process would break
//! each other's file locks. It knows no table and no rule of etcd. `etcd_server/storage/tables/extension.py` loads
//! it; `tests/properties/test_extension.py` compares it with `repeated_field` of `etcd_server/api/encoding.py`.

use std::ffi::{c_char, c_int};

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

/// Adds the aggregate to a connection; false: the library need not stay loaded after the connection is closed.
fn register(connection: Connection) -> Result<bool> {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_aggregate_function(c"repeated_field", 3, flags, RepeatedField)?;
    Ok(false)
}

/// The entry point (<https://sqlite.org/loadext.html>).
///
/// # Safety
/// Only SQLite may call it, with the pointers of `sqlite3_load_extension`.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_rows_init(
    connection: *mut ffi::sqlite3,
    error: *mut *mut c_char,
    routines: *mut ffi::sqlite3_api_routines,
) -> c_int {
    // SAFETY: the pointers are passed on as SQLite has given them.
    unsafe { Connection::extension_init2(connection, error, routines, register) }
}
