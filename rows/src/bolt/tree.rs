//! Functions that build the B+ tree of a bucket from sorted keys, in one pass and with constant memory:
//!
//! ```sql
//! SELECT tree_begin(2, false);  -- the ID of its first page; whether it is the root bucket
//! SELECT tree_take() FROM items WHERE tree_add(key, value);  -- the pages, in parts
//! SELECT tree_finish(), tree_take();  -- the bucket's value in its parent, and the last pages
//! ```
//!
//! `tree_add_revision(revision, is_tombstone, kv)` adds a row of `revisions` as etcd stores it. A page is written as
//! soon as it is full, so only the page in progress of each level is in memory.

use std::mem;

use rusqlite::functions::Context;
use rusqlite::{Connection, Result};

use super::{BUCKET, ELEMENT_BYTES, HEADER_BYTES, out_of_order};
use crate::functions::Functions;
use crate::key_bucket::Row;

const PAGE_BYTES: usize = 4096;
const MAX_INLINE_BYTES: usize = PAGE_BYTES / 4;
/// Each branch page has at least this number of children, however long their keys are. With a single one, the tree
/// would never end.
const MIN_CHILDREN: usize = 2;
/// Small, because the process that writes a snapshot can pause only between two parts.
const PART_BYTES: usize = 64 * 1024;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;

/// A page in progress. `data`: the keys of its elements, in a leaf each followed by its value.
#[derive(Default)]
struct Page {
    elements: Vec<Element>,
    data: Vec<u8>,
}

struct Element {
    start: usize,
    key_bytes: usize,
    /// In a leaf the size of the value, in a branch the ID of the child.
    target: u64,
}

impl Page {
    fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    fn has_room(&self, data_bytes: usize) -> bool {
        self.size_bytes() + ELEMENT_BYTES + data_bytes <= PAGE_BYTES
    }

    fn push(&mut self, key: &[u8], value: &[u8], target: u64) {
        self.elements.push(Element { start: self.data.len(), key_bytes: key.len(), target });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn key(&self, element: Option<&Element>) -> &[u8] {
        element.map_or(&[], |element| &self.data[element.start..][..element.key_bytes])
    }

    /// The number of pages that it occupies in the file.
    fn span(&self) -> usize {
        self.size_bytes().div_ceil(PAGE_BYTES)
    }

    /// Without the padding. `flags`: of the elements of a leaf.
    fn write(&self, id: u64, kind: u16, flags: u32, output: &mut Vec<u8>) {
        let count = self.elements.len();
        output.extend(id.to_le_bytes());
        output.extend(kind.to_le_bytes());
        output.extend((count as u16).to_le_bytes());
        output.extend((self.span() as u32 - 1).to_le_bytes());
        for (index, element) in self.elements.iter().enumerate() {
            let position = ((count - index) * ELEMENT_BYTES + element.start) as u32;
            let (key_bytes, target) = (element.key_bytes as u32, element.target);
            let words = match kind {
                LEAF => [flags, position, key_bytes, target as u32],
                _ => [position, key_bytes, target as u32, (target >> 32) as u32],
            };
            output.extend_from_slice(words.map(u32::to_le_bytes).as_flattened());
        }
        output.extend_from_slice(&self.data);
    }
}

#[derive(Default)]
struct Tree {
    is_root: bool,
    next_id: u64,
    /// The page in progress of each level, beginning with the leaf.
    levels: Vec<Page>,
    /// The pages that have not been taken.
    written: Vec<u8>,
    /// Reused by `add_revision`.
    item: Vec<u8>,
}

impl Tree {
    fn begin(&mut self, arguments: &Context<'_>) -> Result<bool> {
        let (next_id, is_root) = (arguments.get::<i64>(0)? as u64, arguments.get(1)?);
        *self = Tree { is_root, next_id, ..Tree::default() };
        Ok(true)
    }

    fn level(&mut self, depth: usize) -> &mut Page {
        if depth == self.levels.len() {
            self.levels.push(Page::default());
        }
        &mut self.levels[depth]
    }

    /// Returns whether a part is complete.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        let leaf = self.level(0);
        let last = leaf.key(leaf.elements.last());
        if key <= last {
            return Err(out_of_order(key, last));
        }
        if !leaf.elements.is_empty() && !leaf.has_room(key.len() + value.len()) {
            self.end_page(0);
        }
        self.levels[0].push(key, value, value.len() as u64);
        Ok(self.written.len() >= PART_BYTES)
    }

    fn add_revision(&mut self, arguments: &Context<'_>) -> Result<bool> {
        let (row, mut item) = (Row::of(arguments)?, mem::take(&mut self.item));
        item.clear();
        row.write_item_key(&mut item);
        let key_bytes = item.len();
        row.write_item_value(&mut item);
        let is_complete = self.add(&item[..key_bytes], &item[key_bytes..]);
        self.item = item;
        is_complete
    }

    /// Writes the page in progress of a level, and adds it to the level above.
    fn end_page(&mut self, depth: usize) {
        let (mut page, id) = (mem::take(&mut self.levels[depth]), self.next_id);
        let end = self.written.len() + page.span() * PAGE_BYTES;
        let (kind, flags) = (if depth == 0 { LEAF } else { BRANCH }, if self.is_root { BUCKET } else { 0 });
        page.write(id, kind, flags, &mut self.written);
        self.written.resize(end, 0);
        self.next_id += page.span() as u64;
        let (key, parent) = (page.key(page.elements.first()), self.level(depth + 1));
        if parent.elements.len() >= MIN_CHILDREN && !parent.has_room(key.len()) {
            self.end_page(depth + 1);
        }
        self.levels[depth + 1].push(key, &[], id);
        page.elements.clear();
        page.data.clear();
        self.levels[depth] = page;
    }

    /// Returns the root page and the sequence, 8 bytes each. For a small bucket, the root is 0 and its page follows.
    fn finish(&mut self) -> Vec<u8> {
        let mut value = vec![0; 16];
        if self.level(0).size_bytes() <= MAX_INLINE_BYTES && self.levels.len() == 1 && !self.is_root {
            self.levels[0].write(0, LEAF, 0, &mut value);
            return value;
        }
        self.end_page(0);
        let mut depth = 1;
        while depth + 1 < self.levels.len() || self.levels[depth].elements.len() > 1 {
            self.end_page(depth);
            depth += 1;
        }
        value[..8].copy_from_slice(&self.levels[depth].elements[0].target.to_le_bytes());
        value
    }
}

/// Adds the functions to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let functions = Functions::of(connection);
    functions.define("tree_begin", 2, Tree::begin)?;
    functions.define("tree_add", 2, |tree, arguments| {
        tree.add(arguments.get_raw(0).as_blob()?, arguments.get_raw(1).as_blob()?)
    })?;
    functions.define("tree_add_revision", 3, Tree::add_revision)?;
    functions.define("tree_finish", 0, |tree, _| Ok(tree.finish()))?;
    functions.define("tree_take", 0, |tree, _| {
        Ok(mem::replace(&mut tree.written, Vec::with_capacity(PART_BYTES + PAGE_BYTES)))
    })
}
