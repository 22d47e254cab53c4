//! The pages of bbolt's B+ trees. `etcd_server/storage/bolt/layout.py` describes them, and the modules beside it
//! read and write the file.

pub mod leaves;
pub mod tree;

const HEADER_BYTES: usize = 16;
/// In leaf and branch pages alike.
const ELEMENT_BYTES: usize = 16;
/// The flag of an element that is a bucket.
const BUCKET: u32 = 0x01;

/// The reason to reject a key that is not greater than the one before it.
fn out_of_order(key: &[u8], last: &[u8]) -> rusqlite::Error {
    use crate::functions::{rejected, shown};
    rejected(format!("the key {} follows {}: expected keys in ascending order", shown(key), shown(last)))
}
