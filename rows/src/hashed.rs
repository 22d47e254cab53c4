//! Functions that join the first rows of a scan to the bytes that etcd's HashKV covers, as those of `chunk.rs` do
//! for a range:
//!
//! ```sql
//! SELECT hashed_begin(500, 1048576);  -- most rows, bytes
//! SELECT 1 FROM revisions WHERE hashed_add(revision, value_size IS NULL, kv, :is_included) LIMIT 1;
//! SELECT hashed_last(), hashed_take();
//! ```

use std::mem;

use rusqlite::functions::Context;
use rusqlite::{Connection, Result};

use crate::functions::Functions;
use crate::key_bucket::Row;

/// Rows that are not included count for the limits too, because they were read.
#[derive(Default)]
struct Hashed {
    joined: Vec<u8>,
    last_revision: Option<i64>,
    left_rows: i64,
    left_bytes: i64,
}

impl Hashed {
    /// Drops what an interrupted scan has left.
    fn begin(&mut self, arguments: &Context<'_>) -> Result<bool> {
        self.joined.clear();
        (self.last_revision, self.left_rows, self.left_bytes) = (None, arguments.get(0)?, arguments.get(1)?);
        Ok(true)
    }

    /// Returns whether a limit is reached.
    fn add(&mut self, arguments: &Context<'_>) -> Result<bool> {
        if arguments.get(3)? {
            let row = Row::of(arguments)?;
            row.write_item_key(&mut self.joined);
            row.write_item_value(&mut self.joined);
        }
        self.last_revision = Some(arguments.get(0)?);
        self.left_rows -= 1;
        self.left_bytes -= arguments.get_raw(2).as_blob()?.len() as i64;
        Ok(self.left_rows <= 0 || self.left_bytes <= 0)
    }
}

/// Adds the functions to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let functions = Functions::of(connection);
    functions.define("hashed_begin", 2, Hashed::begin)?;
    functions.define("hashed_add", 4, Hashed::add)?;
    functions.define("hashed_last", 0, |hashed, _| Ok(hashed.last_revision))?;
    functions.define("hashed_take", 0, |hashed, _| Ok(mem::take(&mut hashed.joined)))
}
