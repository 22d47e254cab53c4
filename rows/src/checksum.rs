//! The function `crc32(data, start)`: the same as Python's `zlib.crc32`, with the processor's instructions for it.
//!
//! `tests/properties/test_extension.py` compares both.

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result};

/// Adds the function to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function(c"crc32", 2, flags, |arguments| {
        let mut hasher = crc32fast::Hasher::new_with_initial(arguments.get(1)?);
        hasher.update(arguments.get_raw(0).as_blob()?);
        Ok(hasher.finalize())
    })
}
