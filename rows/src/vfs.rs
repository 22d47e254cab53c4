//! The VFS "coalescing": SQLite's VFS "unix" with the rules of `coalesce.rs` and `pace.rs`
//! (<https://sqlite.org/vfs.html>).
//!
//! This module is the boundary to C. SQLite calls its functions with a file that `open` has initialised, from one
//! thread at a time for a database and its journal, and with buffers of the stated size. Each `unsafe` relies on
//! this.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::io::Write;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Instant;
use std::{ptr, slice, thread};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_vfs};

use crate::coalesce::{self, Database, File, Journal};
use crate::pace::Pace;

/// File control: the next checkpoint may coalesce. The numbers up to 100 are SQLite's own.
const ALLOW_CHECKPOINT: c_int = 0x6574_0001;
/// File control between the two files of a connection; the argument is a `*mut Option<Rc<RefCell<Shared>>>`.
const SHARE_STATE: c_int = 0x6574_0002;
/// File control: from now on, the connection yields its processor between reads of pages.
const YIELD_WHILE_READING: c_int = 0x6574_0003;
/// <https://sqlite.org/walformat.html#wal_locks>
const WRITE_LOCK: c_int = 0;

/// Shared by both files of a connection, because the locks of the journal are taken through the database.
#[derive(Default)]
struct Shared {
    database: Database,
    journal: Journal,
    pace: Option<Pace>,
}

/// What SQLite has allocated for a file: this, followed by the file of "unix".
#[repr(C)]
struct Opened {
    methods: sqlite3_file,
    below: Below,
    name: *const c_char,
    is_journal: bool,
    shared: Rc<RefCell<Shared>>,
}

struct Below(*mut sqlite3_file);

/// Calls a method of a `*mut sqlite3_file`. The files of "unix" have all methods.
macro_rules! call {
    ($file:expr, $method:ident $(, $argument:expr)*) => {{
        let file: *mut sqlite3_file = $file;
        (*(*file).pMethods).$method.expect("a file lacks a method")(file $(, $argument)*)
    }};
}

impl File for Below {
    fn write(&self, offset: u64, bytes: &[u8]) -> coalesce::Result {
        match unsafe { call!(self.0, xWrite, bytes.as_ptr().cast(), bytes.len() as c_int, offset as i64) } {
            SQLITE_OK => Ok(()),
            code => Err(code),
        }
    }
}

impl Opened {
    unsafe fn of<'a>(file: *mut sqlite3_file) -> &'a Opened {
        unsafe { &*file.cast() }
    }

    fn flush(&self) -> coalesce::Result {
        let Shared { database, journal, .. } = &mut *self.shared.borrow_mut();
        if self.is_journal { journal.flush(&self.below) } else { database.pending.flush(&self.below) }
    }

    /// Reads of other parts must not fail for lack of space: a rollback depends on them.
    fn flush_for_read(&self, offset: u64, size: u64) -> coalesce::Result {
        let overlaps = {
            let Shared { database, journal, .. } = &*self.shared.borrow();
            if self.is_journal {
                journal.overlaps(offset, size)
            } else {
                database.pending.overlaps(offset, size)
            }
        };
        if overlaps { self.flush() } else { Ok(()) }
    }

    /// The next start finds the state of a crash during a checkpoint, and repeats it.
    fn exit(&self) -> ! {
        let (name, error) =
            (unsafe { CStr::from_ptr(self.name) }.to_string_lossy(), std::io::Error::last_os_error());
        let line =
            format!("etcd-py: {name}: a checkpoint failed ({error}); check the disk before starting again\n");
        let _ = std::io::stderr().write_all(line.as_bytes()); // There is no other way to report anything.
        std::process::exit(1)
    }
}

/// Adds the VFS to the process, once. It does not become the default.
pub fn register() -> rusqlite::Result<()> {
    static CODE: OnceLock<c_int> = OnceLock::new();
    let code = *CODE.get_or_init(|| unsafe {
        let Some(unix) = unix().as_ref() else { return ffi::SQLITE_NOTFOUND };
        // Except for xOpen, the functions of "unix" do not use the VFS with which they are called.
        let vfs = sqlite3_vfs {
            zName: c"coalescing".as_ptr(),
            szOsFile: size_of::<Opened>() as c_int + unix.szOsFile,
            xOpen: Some(open),
            pNext: ptr::null_mut(),
            ..*unix
        };
        ffi::sqlite3_vfs_register(Box::leak(Box::new(vfs)), 0)
    });
    if code == SQLITE_OK { Ok(()) } else { Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)) }
}

fn unix() -> *mut sqlite3_vfs {
    unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()) }
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    unsafe {
        let open_below =
            |file| (*unix()).xOpen.expect("a VFS lacks xOpen")(unix(), name, file, flags, out_flags);
        let is_journal = flags & ffi::SQLITE_OPEN_WAL != 0;
        let mut shared: Option<Rc<RefCell<Shared>>> = None;
        if is_journal {
            call!(
                ffi::sqlite3_database_file_object(name),
                xFileControl,
                SHARE_STATE,
                (&raw mut shared).cast()
            );
        } else if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 && !name.is_null() {
            shared = Some(Rc::default());
        }
        let Some(shared) = shared else { return open_below(file) };
        let below = file.cast::<Opened>().add(1).cast::<sqlite3_file>();
        (*file).pMethods = ptr::null();
        let code = open_below(below);
        if code == SQLITE_OK {
            let methods = sqlite3_file { pMethods: &METHODS };
            file.cast::<Opened>().write(Opened { methods, below: Below(below), name, is_journal, shared });
        }
        code
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // Nothing is flushed: what still waits was not committed.
    let opened = unsafe { file.cast::<Opened>().read() };
    unsafe { call!(opened.below.0, xClose) }
}

unsafe extern "C" fn write(file: *mut sqlite3_file, bytes: *const c_void, size: c_int, offset: i64) -> c_int {
    let (file, bytes) = unsafe { (Opened::of(file), slice::from_raw_parts(bytes.cast(), size as usize)) };
    let mut shared = file.shared.borrow_mut();
    let result = match file.is_journal {
        true => shared.journal.write(&file.below, offset as u64, bytes),
        false => shared.database.write(&file.below, offset as u64, bytes),
    };
    result.err().unwrap_or(SQLITE_OK)
}

unsafe extern "C" fn read(file: *mut sqlite3_file, bytes: *mut c_void, size: c_int, offset: i64) -> c_int {
    let file = unsafe { Opened::of(file) };
    if let Some(pace) = &mut file.shared.borrow_mut().pace {
        pace.step(Instant::now(), || {
            thread::yield_now();
            Instant::now()
        });
    }
    let flushed = file.flush_for_read(offset as u64, size as u64);
    flushed.err().unwrap_or_else(|| unsafe { call!(file.below.0, xRead, bytes, size, offset) })
}

unsafe extern "C" fn control(file: *mut sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    let file = unsafe { Opened::of(file) };
    let Shared { database, pace, .. } = &mut *file.shared.borrow_mut();
    match operation {
        ALLOW_CHECKPOINT => database.is_allowed = true,
        YIELD_WHILE_READING => *pace = Some(Pace::default()),
        SHARE_STATE => unsafe { *argument.cast::<Option<_>>() = Some(Rc::clone(&file.shared)) },
        ffi::SQLITE_FCNTL_CKPT_START => database.begin_checkpoint(),
        ffi::SQLITE_FCNTL_CKPT_DONE => database.end_checkpoint(&file.below).unwrap_or_else(|_| file.exit()),
        _ => return unsafe { call!(file.below.0, xFileControl, operation, argument) },
    }
    SQLITE_OK
}

unsafe extern "C" fn lock_journal(
    file: *mut sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    let file = unsafe { Opened::of(file) };
    if first == WRITE_LOCK && flags & ffi::SQLITE_SHM_UNLOCK != 0 {
        file.shared.borrow_mut().journal.end_transaction();
    }
    unsafe { call!(file.below.0, xShmLock, first, count, flags) }
}

/// A method that passes its arguments on to the file below; with `flushed`, after the pending bytes.
macro_rules! forward {
    ($method:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?) => {{
        unsafe extern "C" fn method(file: *mut sqlite3_file, $($argument: $type),*) $(-> $result)? {
            unsafe { call!(Opened::of(file).below.0, $method $(, $argument)*) }
        }
        Some(method)
    }};
    (flushed $method:ident($argument:ident: $type:ty)) => {{
        unsafe extern "C" fn method(file: *mut sqlite3_file, $argument: $type) -> c_int {
            let file = unsafe { Opened::of(file) };
            file.flush().err().unwrap_or_else(|| unsafe { call!(file.below.0, $method, $argument) })
        }
        Some(method)
    }};
}

/// Version 2 has no memory-mapped reads, which would miss the pending bytes.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: forward!(flushed xTruncate(size: i64)),
    xSync: forward!(flushed xSync(flags: c_int)),
    xFileSize: forward!(flushed xFileSize(size: *mut i64)),
    xLock: forward!(xLock(level: c_int) -> c_int),
    xUnlock: forward!(xUnlock(level: c_int) -> c_int),
    xCheckReservedLock: forward!(xCheckReservedLock(result: *mut c_int) -> c_int),
    xFileControl: Some(control),
    xSectorSize: forward!(xSectorSize() -> c_int),
    xDeviceCharacteristics: forward!(xDeviceCharacteristics() -> c_int),
    xShmMap: forward!(xShmMap(region: c_int, size: c_int, extend: c_int, out: *mut *mut c_void) -> c_int),
    xShmLock: Some(lock_journal),
    xShmBarrier: forward!(xShmBarrier()),
    xShmUnmap: forward!(xShmUnmap(delete: c_int) -> c_int),
    xFetch: None,
    xUnfetch: None,
};
