//! Table-valued functions of one blob (<https://sqlite.org/vtab.html#table_valued_functions>).
//!
//! The `unsafe` is rusqlite's demand that table and cursor are `repr(C)` and begin with SQLite's structure.

use std::borrow::Cow;
use std::ffi::{CStr, CString, c_int};
use std::ops::Range;

use rusqlite::types::Null;
use rusqlite::vtab::{
    Context, Filters, IndexConstraintOp, IndexInfo, Module, VTab, VTabConfig, VTabConnection, VTabCursor,
};
use rusqlite::{Connection, Result, ffi};

/// The cells of all rows, one row after the other. The blobs share one buffer.
#[derive(Default)]
pub struct Rows {
    cells: Vec<Cell>,
    blobs: Vec<u8>,
}

enum Cell {
    Integer(Option<i64>),
    Blob(Range<usize>),
}

impl Rows {
    pub fn push_integer(&mut self, number: Option<i64>) {
        self.cells.push(Cell::Integer(number));
    }

    pub fn push_blob(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.blobs.len();
        write(&mut self.blobs);
        self.cells.push(Cell::Blob(start..self.blobs.len()));
    }
}

/// Makes the rows from the argument.
type Fill = fn(&[u8], &mut Rows) -> Result<()>;

#[derive(Clone, Copy)]
struct Definition {
    columns: &'static [&'static str],
    fill: Fill,
}

/// Adds the function `name(blob)` to a connection.
pub fn define(
    connection: &Connection,
    name: &str,
    columns: &'static [&'static str],
    fill: Fill,
) -> Result<()> {
    const MODULE: Module<Table> = Module::eponymous_only_module();
    connection.create_module(name, &MODULE, Some(Definition { columns, fill }))
}

#[repr(C)]
struct Table {
    base: ffi::sqlite3_vtab,
    definition: Definition,
}

// Only SQLite uses the pointers of `base`, under the lock of the connection.
unsafe impl Send for Table {}

unsafe impl VTab for Table {
    type Aux = Definition;
    type Cursor<'a> = Cursor;

    fn connect(
        connection: &mut VTabConnection,
        definition: Option<&Definition>,
        _module: &str,
        _database: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let definition = *definition.expect("`define` passes one");
        connection.config(VTabConfig::DirectOnly)?;
        let schema =
            CString::new(format!("CREATE TABLE x({}, argument HIDDEN)", definition.columns.join(", ")))?;
        Ok((schema.into(), Table { base: ffi::sqlite3_vtab::default(), definition }))
    }

    /// Only a plan that has the argument is possible.
    fn best_index(&self, plan: &mut IndexInfo) -> Result<bool> {
        let argument = plan.constraints().position(|each| {
            each.column() == self.definition.columns.len() as c_int
                && each.operator() == IndexConstraintOp::SQLITE_INDEX_CONSTRAINT_EQ
                && each.is_usable()
        });
        let Some(argument) = argument else { return Ok(false) };
        let mut usage = plan.constraint_usage(argument);
        usage.set_argv_index(1);
        usage.set_omit(true);
        Ok(true)
    }

    fn open(&self) -> Result<Cursor> {
        let base = ffi::sqlite3_vtab_cursor::default();
        Ok(Cursor { base, definition: self.definition, rows: Rows::default(), first_cell: 0 })
    }
}

#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    definition: Definition,
    rows: Rows,
    /// Of the current row.
    first_cell: usize,
}

unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, _: c_int, _: Option<&CStr>, arguments: &Filters<'_>) -> Result<()> {
        let argument = arguments.iter().next().expect("`best_index` demands it").as_blob()?;
        self.rows = Rows { cells: Vec::new(), blobs: Vec::with_capacity(argument.len()) };
        self.first_cell = 0;
        (self.definition.fill)(argument, &mut self.rows)
    }

    fn next(&mut self) -> Result<()> {
        self.first_cell += self.definition.columns.len();
        Ok(())
    }

    fn eof(&self) -> bool {
        self.first_cell >= self.rows.cells.len()
    }

    fn column(&self, result: &mut Context, column: c_int) -> Result<()> {
        match self.rows.cells[self.first_cell..][..self.definition.columns.len()].get(column as usize) {
            Some(Cell::Integer(number)) => result.set_result(number),
            Some(Cell::Blob(range)) => result.set_result(&self.rows.blobs[range.clone()]),
            None => result.set_result(Null),
        }
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.first_cell as i64)
    }
}
