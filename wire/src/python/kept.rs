//! Parses the arguments of `Wire.keep_answers`.

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString};

use crate::hub::kept::{KeptAnswers, Kind};

type Text<'py> = Bound<'py, PyString>;

/// Keeps one answer; the errors are Python exceptions.
pub fn keep_answer<'py>(kept: &KeptAnswers, answer: &Bound<'py, PyAny>) -> PyResult<()> {
    let (listener, is_tls, target, headers, body): (
        Text<'py>,
        bool,
        Text<'py>,
        Bound<'py, PyList>,
        Bound<'py, PyBytes>,
    ) = answer.extract()?;
    let mut lines = String::new();
    for pair in headers {
        let (name, value): (Text<'py>, Text<'py>) = pair.extract()?;
        lines.extend([name.to_str()?, "\n", value.to_str()?, "\n"]);
    }
    let (path, kind) = Kind::of(listener.to_str()?, is_tls, target.to_str()?, &lines);
    kept.keep(path, kind, Bytes::copy_from_slice(body.as_bytes()));
    Ok(())
}
