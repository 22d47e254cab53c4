//! Reads the elements of leaf pages from an untrusted source.
//!
//! ```sql
//! SELECT leaves_check(:leaves, :bucket, :last_key_before_them);  -- returns their last key
//! SELECT key, value FROM leaf_items(:leaves);
//! ```
//!
//! `:leaves` are whole pages, each after its size in 4 bytes. The page that is stored in the value of a small bucket
//! has the ID 0. `:bucket` is the name of their bucket, or NULL for the root bucket.

use rusqlite::functions::Context;
use rusqlite::{Connection, Result};

use super::{BUCKET, ELEMENT_BYTES, HEADER_BYTES, out_of_order};
use crate::functions::{Functions, rejected, shown};
use crate::table::{self, Rows};

pub struct Element<'a> {
    is_bucket: bool,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// Visits the elements of all pages in order. `bucket` names the page with the ID 0 in an error.
pub fn for_each_element<'a>(
    mut leaves: &'a [u8],
    bucket: &str,
    mut visit: impl FnMut(Element<'a>) -> Result<()>,
) -> Result<()> {
    while !leaves.is_empty() {
        let page = take_page(&mut leaves).ok_or_else(|| rejected("a page is incomplete"))?;
        let name = || match number::<8>(page, 0) {
            0 => bucket.to_owned(),
            id => format!("page {id}"),
        };
        let count = number::<2>(page, 10);
        let mut free_from = HEADER_BYTES as u64 + count * ELEMENT_BYTES as u64;
        if free_from > page.len() as u64 {
            return Err(rejected(format!("{} is too short for {count} elements", name())));
        }
        for start in (HEADER_BYTES..free_from as usize).step_by(ELEMENT_BYTES) {
            let [flags, position, key_bytes, value_bytes] =
                [0, 4, 8, 12].map(|at| number::<4>(page, start + at));
            let key_start = start as u64 + position;
            let end = key_start + key_bytes + value_bytes;
            if key_start < free_from || end > page.len() as u64 {
                return Err(rejected(format!("{} has an element outside of its place", name())));
            }
            free_from = end; // No bytes belong to two elements, so a page cannot become larger in memory.
            let (key, value) = page[key_start as usize..end as usize].split_at(key_bytes as usize);
            visit(Element { is_bucket: flags & u64::from(BUCKET) != 0, key, value })?;
        }
    }
    Ok(())
}

fn take_page<'a>(leaves: &mut &'a [u8]) -> Option<&'a [u8]> {
    let size = number::<4>(leaves.split_off(..4)?, 0);
    leaves.split_off(..size as usize).filter(|page| page.len() >= HEADER_BYTES)
}

/// The little-endian number of `SIZE` bytes at `start`.
fn number<const SIZE: usize>(bytes: &[u8], start: usize) -> u64 {
    let mut padded = [0; 8];
    padded[..SIZE].copy_from_slice(&bytes[start..start + SIZE]);
    u64::from_le_bytes(padded)
}

/// The keys must ascend. All elements of the root bucket must be buckets, and no others.
fn check((): &mut (), arguments: &Context<'_>) -> Result<Option<Vec<u8>>> {
    let bucket = arguments.get_raw(1).as_blob_or_null()?;
    let name = bucket.map_or("the root bucket".into(), |name| format!("the bucket {}", shown(name)));
    let mut last = arguments.get_raw(2).as_blob_or_null()?;
    for_each_element(arguments.get_raw(0).as_blob()?, &name, |Element { is_bucket, key, .. }| {
        if let Some(last) = last.replace(key).filter(|&last| key <= last) {
            return Err(out_of_order(key, last));
        }
        match (bucket, is_bucket) {
            (None, false) => Err(rejected(format!("{name} has a key, {}, that is no bucket", shown(key)))),
            (Some(_), true) => Err(rejected(format!("{name} has another one in it, {}", shown(key)))),
            _ => Ok(()),
        }
    })?;
    Ok(last.map(<[u8]>::to_vec))
}

fn items(leaves: &[u8], rows: &mut Rows) -> Result<()> {
    for_each_element(leaves, "", |element| {
        rows.push_blob(|output| output.extend_from_slice(element.key));
        rows.push_blob(|output| output.extend_from_slice(element.value));
        Ok(())
    })
}

/// Adds the function and the table to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    Functions::of(connection).define("leaves_check", 3, check)?;
    table::define(connection, "leaf_items", &["key", "value"], items)
}
