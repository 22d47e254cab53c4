//! Defines functions of SQL that share a state, and the errors for input that they reject.

use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError};

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, ToSql};

/// The count of arguments of a function that takes any number.
pub const ANY_COUNT: i32 = -1;

/// Adds functions to a connection. Each gets the same `State`, of which the connection has one.
pub struct Functions<'a, State> {
    connection: &'a Connection,
    state: Arc<Mutex<State>>,
}

impl<'a, State: Default + Send + 'static> Functions<'a, State> {
    pub fn of(connection: &'a Connection) -> Self {
        Functions { connection, state: Arc::default() }
    }

    /// The function is not declared deterministic, so SQLite neither moves nor merges its calls.
    pub fn define<T: ToSql>(
        &self,
        name: &str,
        argument_count: i32,
        function: impl Fn(&mut State, &Context<'_>) -> Result<T> + Send + 'static,
    ) -> Result<()> {
        let state = Arc::clone(&self.state);
        self.connection.create_scalar_function(
            name,
            argument_count,
            FunctionFlags::SQLITE_DIRECTONLY,
            move |arguments| function(&mut state.lock().unwrap_or_else(PoisonError::into_inner), arguments),
        )
    }
}

/// The error for input that breaks a rule of its format. SQLite passes on only the text, so
/// `etcd_server/storage/extensions/rows.py` recognises it by its beginning.
pub fn rejected(reason: impl Display) -> Error {
    Error::ModuleError(format!("rejected: {reason}"))
}

/// The beginning of a key for a message, as Python shows bytes.
pub fn shown(key: &[u8]) -> String {
    format!("b'{}'", key[..key.len().min(40)].escape_ascii())
}
