//! Which writes of SQLite may wait for the following ones, and for how long.
//!
//! SQLite writes a page with one system call, and a frame of the journal with two. The kernel needs a quarter of
//! that time for the same bytes in blocks of 64 KiB (docs/adr/0022-coalesced-writes.md).
//!
//! Invariant: when SQLite tells other connections about a commit or a checkpoint, all of it has been written.

/// Bytes are written when they reach a multiple of this in the file. SQLite's VFS takes less than 128 KiB at once.
const BLOCK_BYTES: u64 = 64 << 10;
/// <https://sqlite.org/fileformat.html#wal_frame_format>
const FRAME_HEADER_BYTES: usize = 24;

/// The error is a result code of SQLite.
pub type Result = std::result::Result<(), i32>;

/// The file below.
pub trait File {
    fn write(&self, offset: u64, bytes: &[u8]) -> Result;
}

/// Adjacent bytes of a file that have not been written yet. They are kept if writing them fails.
#[derive(Default)]
pub struct Pending {
    offset: u64,
    bytes: Vec<u8>,
}

impl Pending {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    fn add(&mut self, file: &impl File, offset: u64, bytes: &[u8]) -> Result {
        if offset != self.end() {
            self.flush(file)?;
            self.offset = offset;
        }
        self.bytes.extend_from_slice(bytes);
        self.write_up_to(file, self.end() - self.end() % BLOCK_BYTES)
    }

    fn write_up_to(&mut self, file: &impl File, end: u64) -> Result {
        while self.offset < end {
            let size = (end - self.offset).min(BLOCK_BYTES) as usize;
            file.write(self.offset, &self.bytes[..size])?;
            self.bytes.drain(..size);
            self.offset += size as u64;
        }
        Ok(())
    }

    pub fn flush(&mut self, file: &impl File) -> Result {
        self.write_up_to(file, self.end())
    }

    pub fn overlaps(&self, offset: u64, size: u64) -> bool {
        !self.bytes.is_empty() && offset < self.end() && self.offset < offset + size
    }
}

/// The writes of one connection to the write-ahead log.
#[derive(Default)]
pub struct Journal {
    pending: Pending,
    /// The last write, unless it was the header of a frame. SQLite 3.55 writes a page before its header, and
    /// earlier versions after it.
    page: Pending,
    /// The last header was that of a commit.
    is_committing: bool,
}

impl Journal {
    /// Only frames without a commit wait, so a commit writes everything and fails if any part does.
    pub fn write(&mut self, file: &impl File, offset: u64, bytes: &[u8]) -> Result {
        if bytes.len() == FRAME_HEADER_BYTES {
            self.is_committing = bytes[4..8] != [0; 4];
            if offset + FRAME_HEADER_BYTES as u64 != self.page.offset {
                self.append_page(file)?;
            }
            self.pending.add(file, offset, bytes)?;
            self.append_page(file)?;
        } else {
            self.append_page(file)?;
            self.page.offset = offset;
            self.page.bytes.extend_from_slice(bytes);
        }
        // The file's own header is at 0, and a rollback does not take it back.
        if self.is_committing || offset == 0 { self.flush(file) } else { Ok(()) }
    }

    fn append_page(&mut self, file: &impl File) -> Result {
        if !self.page.bytes.is_empty() {
            self.pending.add(file, self.page.offset, &self.page.bytes)?;
            self.page.bytes.clear();
        }
        Ok(())
    }

    pub fn flush(&mut self, file: &impl File) -> Result {
        self.append_page(file)?;
        self.pending.flush(file)
    }

    pub fn overlaps(&self, offset: u64, size: u64) -> bool {
        self.pending.overlaps(offset, size) || self.page.overlaps(offset, size)
    }

    /// What still waits was rolled back, and another connection may now write at its place.
    pub fn end_transaction(&mut self) {
        self.pending.bytes.clear();
        self.page.bytes.clear();
        self.is_committing = false;
    }
}

/// The writes of one connection to the database.
#[derive(Default)]
pub struct Database {
    pub pending: Pending,
    /// The next checkpoint may coalesce its pages.
    pub is_allowed: bool,
    is_coalescing: bool,
}

impl Database {
    pub fn begin_checkpoint(&mut self) {
        self.is_coalescing = std::mem::take(&mut self.is_allowed);
    }

    pub fn write(&mut self, file: &impl File, offset: u64, bytes: &[u8]) -> Result {
        if !self.is_coalescing {
            return file.write(offset, bytes);
        }
        // SQLite gives up the whole checkpoint after an error, and the journal still has the pages.
        self.pending.add(file, offset, bytes).inspect_err(|_| self.pending.bytes.clear())
    }

    /// SQLite ignores an error here and takes the pages for copied, so the process must not continue after one.
    pub fn end_checkpoint(&mut self, file: &impl File) -> Result {
        self.is_coalescing = false;
        self.pending.flush(file)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    const FULL: i32 = 13;
    const PAGE: [u8; 4096] = [7; 4096];
    const FRAME_BYTES: u64 = 4120;

    #[derive(Default)]
    struct Disk {
        bytes: RefCell<Vec<u8>>,
        writes: Cell<usize>,
        is_full: Cell<bool>,
    }

    impl File for Disk {
        fn write(&self, offset: u64, bytes: &[u8]) -> Result {
            assert!(bytes.len() < 128 << 10);
            if self.is_full.get() {
                return Err(FULL);
            }
            let (mut content, end) = (self.bytes.borrow_mut(), offset as usize + bytes.len());
            let size = content.len().max(end);
            content.resize(size, 0);
            content[offset as usize..end].copy_from_slice(bytes);
            self.writes.set(self.writes.get() + 1);
            Ok(())
        }
    }

    fn header(is_commit: bool) -> [u8; FRAME_HEADER_BYTES] {
        let mut header = [1; FRAME_HEADER_BYTES];
        header[4..8].copy_from_slice(&u32::from(is_commit).to_be_bytes());
        header
    }

    /// The two writes of a frame, in the order of the file.
    fn parts(number: u64, is_commit: bool) -> [(u64, Vec<u8>); 2] {
        let offset = number * FRAME_BYTES;
        [(offset, header(is_commit).to_vec()), (offset + FRAME_HEADER_BYTES as u64, PAGE.to_vec())]
    }

    fn frame(journal: &mut Journal, disk: &Disk, number: u64, is_commit: bool) -> Result {
        parts(number, is_commit)
            .iter()
            .rev()
            .try_for_each(|(offset, bytes)| journal.write(disk, *offset, bytes))
    }

    #[test]
    fn a_commit_of_any_length_is_written_completely_with_few_calls_in_both_orders() {
        for (frames, is_page_first) in (1..100).flat_map(|frames| [(frames, false), (frames, true)]) {
            let (mut journal, disk) = (Journal::default(), Disk::default());
            let mut expected = vec![0; FRAME_BYTES as usize];
            for number in 1..=frames {
                let mut parts = parts(number, number == frames);
                expected.extend(parts.iter().flat_map(|(_, bytes)| bytes));
                if is_page_first {
                    parts.reverse();
                }
                for (offset, bytes) in parts {
                    journal.write(&disk, offset, &bytes).unwrap();
                }
            }
            assert_eq!(*disk.bytes.borrow(), expected);
            assert!(disk.writes.get() <= 2 + expected.len() / BLOCK_BYTES as usize);
        }
    }

    #[test]
    fn a_page_that_is_overwritten_has_its_later_bytes() {
        let (mut journal, disk) = (Journal::default(), Disk::default());
        let offset = FRAME_BYTES + FRAME_HEADER_BYTES as u64;
        frame(&mut journal, &disk, 1, false).unwrap();
        journal.write(&disk, offset, &[8; 4096]).unwrap();
        frame(&mut journal, &disk, 2, true).unwrap();
        assert_eq!(disk.bytes.borrow()[offset as usize..][..PAGE.len()], [8; 4096]);
    }

    #[test]
    fn rewritten_checksums_are_written_with_the_header_of_the_commit() {
        let (mut journal, disk) = (Journal::default(), Disk::default());
        journal.write(&disk, FRAME_BYTES, &header(false)).unwrap();
        journal.write(&disk, 2 * FRAME_BYTES, &header(true)).unwrap();
        assert_eq!(disk.bytes.borrow()[FRAME_BYTES as usize..][..FRAME_HEADER_BYTES], header(false));
        assert_eq!(disk.bytes.borrow()[2 * FRAME_BYTES as usize..], header(true));
    }

    #[test]
    fn a_commit_writes_the_frames_that_have_failed_before() {
        let (mut journal, disk) = (Journal::default(), Disk::default());
        frame(&mut journal, &disk, 1, false).unwrap();
        disk.is_full.set(true);
        assert!(!journal.overlaps(0, FRAME_BYTES) && journal.overlaps(FRAME_BYTES, 1));
        assert_eq!(journal.flush(&disk), Err(FULL));
        disk.is_full.set(false);
        frame(&mut journal, &disk, 2, true).unwrap();
        assert_eq!(disk.bytes.borrow()[2 * FRAME_BYTES as usize - PAGE.len()..][..PAGE.len()], PAGE);
    }

    #[test]
    fn frames_that_were_rolled_back_are_never_written() {
        let (mut journal, disk) = (Journal::default(), Disk::default());
        frame(&mut journal, &disk, 1, false).unwrap();
        journal.write(&disk, FRAME_BYTES + FRAME_HEADER_BYTES as u64, &PAGE).unwrap();
        journal.end_transaction();
        frame(&mut journal, &disk, 2, true).unwrap();
        assert!(disk.bytes.borrow()[..2 * FRAME_BYTES as usize].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn only_the_checkpoint_that_was_allowed_coalesces() {
        let (mut database, disk) = (Database { is_allowed: true, ..Database::default() }, Disk::default());
        for writes in [1, 4] {
            database.begin_checkpoint();
            (0..3).try_for_each(|page| database.write(&disk, page * 4096, &PAGE)).unwrap();
            database.end_checkpoint(&disk).unwrap();
            assert_eq!((disk.writes.get(), disk.bytes.borrow().len()), (writes, 3 * PAGE.len()));
        }
    }

    #[test]
    fn an_error_that_sqlite_has_seen_is_not_repeated_at_the_end() {
        let (mut database, disk) = (Database { is_allowed: true, ..Database::default() }, Disk::default());
        disk.is_full.set(true);
        database.begin_checkpoint();
        assert_eq!((0..20).try_for_each(|page| database.write(&disk, page * 4096, &PAGE)), Err(FULL));
        assert_eq!(database.end_checkpoint(&disk), Ok(()));
    }
}
