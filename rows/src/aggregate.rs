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

use crate::field::Field;

struct RepeatedField;

/// The state of one aggregation. The first and the last argument are those of its first row.
struct Joining {
    field: Field,
    most_bytes: u32,
}

impl Aggregate<Joining, Vec<u8>> for RepeatedField {
    fn init(&self, arguments: &mut Context<'_>) -> Result<Joining> {
        Ok(Joining { field: Field::new(arguments.get(0)?), most_bytes: arguments.get(2)? })
    }

    fn step(&self, arguments: &mut Context<'_>, joining: &mut Joining) -> Result<()> {
        joining.field.push(arguments.get_raw(1).as_blob()?);
        if joining.field.joined.len() > joining.most_bytes as usize {
            return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_TOOBIG), None));
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, joining: Option<Joining>) -> Result<Vec<u8>> {
        Ok(joining.map(|joining| joining.field.joined).unwrap_or_default())
    }
}

/// Adds the aggregate to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_aggregate_function(c"repeated_field", 3, flags, RepeatedField)
}
