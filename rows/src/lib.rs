//! A loadable extension of SQLite: functions that join rows to protobuf, and a VFS that
//! coalesces writes and paces long reads.
//!
//! The extension links no SQLite: it uses that of the connection, because two copies in one process would break
//! each other's file locks. It knows no table and no rule of etcd. `etcd_server/storage/extensions/rows.py` loads it.

mod chunk;
mod coalesce;
mod field;
mod pace;
#[allow(unsafe_code)]
mod vfs;

use std::ffi::{c_char, c_int};

use rusqlite::{Connection, Result, ffi};

/// Returns true: the library must stay loaded after the connection is closed, because the VFS does.
fn register(connection: Connection) -> Result<bool> {
    vfs::register()?;
    chunk::register(&connection)?;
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
