//! The class `JsonWriter`.

use std::collections::HashMap;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use crate::json::{Field, Kind, Schema};

/// For smaller messages, getting the interpreter lock back can take longer than the work.
const LONG_BYTES: usize = 256 << 10;

/// Number, name, type, the names of an enum's values, the position of a message, repeated, with presence.
type Described = (u64, String, u8, HashMap<i32, String>, usize, bool, bool);

/// See `_wire.pyi`.
#[pyclass(frozen, module = "etcd_server.transport._wire")]
pub struct JsonWriter(Schema);

fn field(described: Described) -> PyResult<Field> {
    let (number, name, kind, names, message, is_repeated, has_presence) = described;
    // As in descriptor.proto.
    let kind = match kind {
        3 => Kind::Int64,
        4 => Kind::Uint64,
        8 => Kind::Bool,
        9 => Kind::Text,
        11 => Kind::Message(message),
        12 => Kind::Bytes,
        13 => Kind::Uint32,
        14 => Kind::Enum(names),
        _ => return Err(PyValueError::new_err(format!("{name}: the type {kind} is not supported"))),
    };
    Ok(Field { number, name, kind, is_repeated, has_presence })
}

#[pymethods]
impl JsonWriter {
    #[new]
    fn new(messages: Vec<Vec<Described>>) -> PyResult<Self> {
        let messages = messages.into_iter().map(|fields| fields.into_iter().map(field).collect());
        Ok(Self(Schema(messages.collect::<PyResult<_>>()?)))
    }

    fn write(&self, py: Python<'_>, message: usize, parts: Vec<PyBackedBytes>) -> PyResult<Py<PyBytes>> {
        let parts: Vec<&[u8]> = parts.iter().map(|part| &part[..]).collect();
        let write = || self.0.write(message, &parts);
        let is_long = parts.iter().map(|part| part.len()).sum::<usize>() >= LONG_BYTES;
        let json = if is_long { py.detach(write) } else { write() };
        Ok(PyBytes::new(py, &json.map_err(|_| PyValueError::new_err("a malformed message"))?).unbind())
    }
}
