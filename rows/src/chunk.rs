//! Functions that join the first rows of a scan to a repeated field of protobuf, and end the scan at a limit:
//!
//! ```sql
//! SELECT chunk_begin(2, 500, 1048576);  -- number of the field, most rows, bytes
//! SELECT key FROM rows WHERE NOT chunk_add(kv) ORDER BY key LIMIT 1;  -- the first key that is left out
//! SELECT chunk_rows(), chunk_take();
//! ```
//!
//! An aggregate cannot end its scan, so it would need another scan that finds the last row first.
//! Each connection has one chunk. `tests/properties/test_extension.py` compares it with a twin in Python.

use std::mem;

use rusqlite::functions::Context;
use rusqlite::{Connection, Result};

use crate::field::Field;
use crate::functions::Functions;

/// It is full when it has `most_rows`, or exceeds `size_bytes`.
#[derive(Default)]
struct Chunk {
    field: Field,
    rows: i64,
    most_rows: i64,
    size_bytes: u32,
}

impl Chunk {
    /// Drops what an interrupted scan has left.
    fn begin(&mut self, arguments: &Context<'_>) -> Result<bool> {
        let field = Field::new(arguments.get(0)?);
        *self = Chunk { field, rows: 0, most_rows: arguments.get(1)?, size_bytes: arguments.get(2)? };
        Ok(true)
    }

    /// Returns whether there was room.
    fn add(&mut self, arguments: &Context<'_>) -> Result<bool> {
        let has_room = self.rows < self.most_rows && self.field.joined.len() <= self.size_bytes as usize;
        if has_room {
            self.field.push(arguments.get_raw(0).as_blob()?);
            self.rows += 1;
        }
        Ok(has_room)
    }
}

/// Adds the functions to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let functions = Functions::of(connection);
    functions.define("chunk_begin", 3, Chunk::begin)?;
    functions.define("chunk_add", 1, Chunk::add)?;
    functions.define("chunk_rows", 0, |chunk, _| Ok(chunk.rows))?;
    functions.define("chunk_take", 0, |chunk, _| Ok(mem::take(&mut chunk.field.joined)))
}
