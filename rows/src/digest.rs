//! Functions that encode rows for the digest of a state (`etcd_server/interchange/digest.py`), in parts:
//!
//! ```sql
//! SELECT digest_take() FROM leases WHERE digest_add('leases', id, ttl_s);
//! SELECT digest_take();  -- the rest
//! ```
//!
//! No value's encoding is the beginning of another one. It must never change.

use std::io::Write;
use std::mem;

use rusqlite::functions::Context;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, Result};

use crate::functions::{ANY_COUNT, Functions};

/// Small enough to stay in the processor's cache.
const PART_BYTES: usize = 64 * 1024;

/// Returns whether a part is complete.
fn add(part: &mut Vec<u8>, arguments: &Context<'_>) -> Result<bool> {
    for position in 0..arguments.len() {
        let written = match arguments.get_raw(position) {
            ValueRef::Null => write!(part, ";"),
            ValueRef::Integer(number) => write!(part, "{number};"),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                write!(part, "{}:", bytes.len()).and_then(|()| part.write_all(bytes))
            }
            real @ ValueRef::Real(_) => {
                return Err(Error::InvalidParameterType(position, real.data_type()));
            }
        };
        written.expect("a vector takes all bytes");
    }
    Ok(part.len() >= PART_BYTES)
}

/// Adds the functions to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let functions = Functions::of(connection);
    functions.define("digest_add", ANY_COUNT, add)?;
    functions.define("digest_take", 0, |part, _| Ok(mem::replace(part, Vec::with_capacity(2 * PART_BYTES))))
}
