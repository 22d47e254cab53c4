//! Converts between the rows of `revisions` and the items of the bucket "key" in etcd's database.
//!
//! The key of an item is the main revision (8 bytes), "_", the number within it (8 bytes), and "t" for a tombstone.
//! Its value is the mvccpb.KeyValue; that of a tombstone has only the key.
//!
//! ```sql
//! SELECT revision, key, create_revision, version, lease, value_size, kv FROM leaf_changes(:leaves);
//! SELECT main_revision_of(:key_of_an_item), key_of(:kv);
//! ```

use rusqlite::functions::Context;
use rusqlite::{Connection, Error, Result};

use crate::bolt::leaves;
use crate::functions::{Functions, rejected, shown};
use crate::key_value::KeyValue;
use crate::table::{self, Rows};

/// As in `etcd_server/storage/schema.py`: a packed revision is `main << SUB_BITS | sub`.
const SUB_BITS: u32 = 24;
const MAIN_BITS: u32 = 63 - SUB_BITS;

/// A row of `revisions`.
pub struct Row<'a> {
    revision: i64,
    is_tombstone: bool,
    kv: KeyValue<'a>,
}

impl<'a> Row<'a> {
    /// From the first three arguments of a function: the packed revision, whether it is a tombstone, and `kv`.
    pub fn of(arguments: &'a Context<'_>) -> Result<Self> {
        let (revision, is_tombstone) = (arguments.get(0)?, arguments.get(1)?);
        let kv = stored(arguments.get_raw(2).as_blob()?)?;
        let kv = if is_tombstone { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv };
        Ok(Row { revision, is_tombstone, kv })
    }

    pub fn write_item_key(&self, output: &mut Vec<u8>) {
        output.extend((self.revision >> SUB_BITS).to_be_bytes());
        output.push(b'_');
        output.extend((self.revision & ((1 << SUB_BITS) - 1)).to_be_bytes());
        if self.is_tombstone {
            output.push(b't');
        }
    }

    pub fn write_item_value(&self, output: &mut Vec<u8>) {
        self.kv.write_as_etcd(output);
    }

    /// From an item that cannot be trusted. None for an item without a key, by which
    /// `etcdutl snapshot restore --bump-revision` marks the new revision.
    fn of_item(key: &[u8], value: &'a [u8]) -> Result<Option<Self>> {
        let (revision, is_tombstone) = parse_item_key(key)?;
        let main = revision >> SUB_BITS;
        let mut kv =
            KeyValue::parse(value).ok_or_else(|| rejected(format!("revision {main} holds no key")))?;
        if kv.key.is_empty() {
            return Ok(None);
        }
        if is_tombstone {
            kv = KeyValue { key: kv.key, mod_revision: main, ..KeyValue::default() };
        } else if kv.version < 1 || !(1..=main).contains(&kv.create_revision) || kv.mod_revision != main {
            return Err(rejected(format!("the key of revision {main} has other revisions")));
        }
        Ok(Some(Row { revision, is_tombstone, kv }))
    }
}

fn stored(kv: &[u8]) -> Result<KeyValue<'_>> {
    KeyValue::parse(kv).ok_or_else(|| Error::ModuleError("a row of revisions holds no key-value".into()))
}

/// The packed revision, and whether it is that of a tombstone.
fn parse_item_key(key: &[u8]) -> Result<(i64, bool)> {
    let parse = || {
        let (main, rest) = key.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let (main, sub) = (u64::from_be_bytes(*main), u64::from_be_bytes(*sub));
        let is_valid = main >> MAIN_BITS == 0 && sub >> SUB_BITS == 0 && matches!(mark, b"" | b"t");
        is_valid.then_some(((main << SUB_BITS | sub) as i64, !mark.is_empty()))
    };
    parse().ok_or_else(|| rejected(format!("{} is no revision", shown(key))))
}

const CHANGE_COLUMNS: &[&str] =
    &["revision", "key", "create_revision", "version", "lease", "value_size", "kv"];

fn changes(pages: &[u8], rows: &mut Rows) -> Result<()> {
    leaves::for_each_element(pages, "", |element| {
        if let Some(Row { revision, is_tombstone, kv }) = Row::of_item(element.key, element.value)? {
            rows.push_integer(Some(revision));
            rows.push_blob(|output| output.extend_from_slice(kv.key));
            rows.push_integer(Some(kv.create_revision));
            rows.push_integer(Some(kv.version));
            rows.push_integer(Some(kv.lease));
            rows.push_integer((!is_tombstone).then_some(kv.value.len() as i64));
            rows.push_blob(|output| kv.write_value_last(output));
        }
        Ok(())
    })
}

/// Adds the functions and the table to a connection.
pub fn register(connection: &Connection) -> Result<()> {
    let functions = Functions::<()>::of(connection);
    functions
        .define("key_of", 1, |(), arguments| Ok(stored(arguments.get_raw(0).as_blob()?)?.key.to_vec()))?;
    functions.define("main_revision_of", 1, |(), arguments| {
        Ok(parse_item_key(arguments.get_raw(0).as_blob()?)?.0 >> SUB_BITS)
    })?;
    table::define(connection, "leaf_changes", CHANGE_COLUMNS, changes)
}
