//! A loadable extension of SQLite: functions that do the work for each row of ranges, hashes and snapshots, and a
//! VFS that coalesces writes and paces long reads.
//!
//! The extension links no SQLite: it uses that of the connection, because two copies in one process would break
//! each other's file locks. It knows formats, but no table, and its functions do no I/O.
//! `etcd_server/storage/extensions/rows.py` loads it.

mod bolt;
mod chunk;
mod coalesce;
mod digest;
mod field;
mod functions;
mod hashed;
mod key_bucket;
mod key_value;
mod pace;
#[allow(unsafe_code)]
mod table;
#[allow(unsafe_code)]
mod vfs;

use std::ffi::{c_char, c_int};

use rusqlite::{Connection, Result, ffi};

/// Returns true: the library must stay loaded after the connection is closed, because the VFS does.
fn register(connection: Connection) -> Result<bool> {
    vfs::register()?;
    chunk::register(&connection)?;
    hashed::register(&connection)?;
    digest::register(&connection)?;
    bolt::leaves::register(&connection)?;
    bolt::tree::register(&connection)?;
    key_bucket::register(&connection)?;
    Ok(true)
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
