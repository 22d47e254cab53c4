//! Converts events to the tuples that `Wire.poll` returns.
//!
//! Objects that many events share are created once: the `str` of each method path and metadata key with the
//! `Wire`, the object of a connection with its first event.

use std::sync::PoisonError;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString, PyTuple};

use crate::http::head::header_pairs;
use crate::hub::event::{DEFERRABLE_FRAME, Event, Metadata, Origin};

/// The event types, with their names in `_wire.pyi`.
pub const KINDS: [(&str, u8); 20] = [
    ("CALL", kinds::CALL),
    ("OPEN", kinds::OPEN),
    ("MESSAGE", kinds::MESSAGE),
    ("HALF_CLOSE", kinds::HALF_CLOSE),
    ("CANCEL", kinds::CANCEL),
    ("HTTP", kinds::HTTP),
    ("PAUSED", kinds::PAUSED),
    ("RESUMED", kinds::RESUMED),
    ("POSTED", kinds::POSTED),
    ("LINK_UP", kinds::LINK_UP),
    ("LINK_DOWN", kinds::LINK_DOWN),
    ("LINK_ASKED", kinds::LINK_ASKED),
    ("FRAME_IN", kinds::FRAME_IN),
    ("FILE_SENT", kinds::FILE_SENT),
    ("FILE_ASKED", kinds::FILE_ASKED),
    ("FILE_RECEIVED", kinds::FILE_RECEIVED),
    ("FILE_FAILED", kinds::FILE_FAILED),
    ("HANDSHAKE_REFUSED", kinds::HANDSHAKE_REFUSED),
    ("RESET", kinds::RESET),
    ("DEFERRABLE_FRAME", DEFERRABLE_FRAME),
];

mod kinds {
    pub const CALL: u8 = 1;
    pub const OPEN: u8 = 2;
    pub const MESSAGE: u8 = 3;
    pub const HALF_CLOSE: u8 = 4;
    pub const CANCEL: u8 = 5;
    pub const HTTP: u8 = 6;
    pub const PAUSED: u8 = 7;
    pub const RESUMED: u8 = 8;
    pub const POSTED: u8 = 9;
    pub const LINK_UP: u8 = 10;
    pub const LINK_DOWN: u8 = 11;
    pub const LINK_ASKED: u8 = 12;
    pub const FRAME_IN: u8 = 13;
    pub const FILE_SENT: u8 = 14;
    pub const FILE_ASKED: u8 = 15;
    pub const FILE_RECEIVED: u8 = 16;
    pub const FILE_FAILED: u8 = 17;
    pub const HANDSHAKE_REFUSED: u8 = 18;
    pub const RESET: u8 = 19;
}

/// Objects that many events share. `connection` creates the object of a connection; without it, it is a tuple.
pub struct SharedObjects {
    pub paths: Vec<Py<PyString>>,
    pub keys: Vec<Py<PyString>>,
    pub connection: Option<Py<PyAny>>,
}

impl SharedObjects {
    /// Converts an event to its tuple.
    pub fn event<'py>(&self, py: Python<'py>, event: Event) -> PyResult<Bound<'py, PyTuple>> {
        match event {
            Event::Call { id, method, message, origin, metadata } => (
                kinds::CALL,
                id,
                self.paths[method as usize].bind(py),
                PyBytes::new(py, &message),
                self.connection(py, &origin)?,
                self.metadata(py, metadata, &origin)?,
            )
                .into_pyobject(py),
            Event::Open { id, method, origin, metadata } => (
                kinds::OPEN,
                id,
                self.paths[method as usize].bind(py),
                self.connection(py, &origin)?,
                self.metadata(py, metadata, &origin)?,
            )
                .into_pyobject(py),
            Event::Message { id, message, permit } => {
                // Python has the message now, so the connection may read another one.
                drop(permit);
                (kinds::MESSAGE, id, PyBytes::new(py, &message)).into_pyobject(py)
            }
            Event::HalfClose { id } => (kinds::HALF_CLOSE, id).into_pyobject(py),
            Event::Cancel { id } => (kinds::CANCEL, id).into_pyobject(py),
            Event::Http { id, head, body, origin } => {
                let (method, target, lines) = head.fields();
                let (headers, body) = (headers(py, lines, &origin)?, PyBytes::new(py, &body));
                (kinds::HTTP, id, method, target, headers, body, self.connection(py, &origin)?)
                    .into_pyobject(py)
            }
            Event::Paused { id } => (kinds::PAUSED, id).into_pyobject(py),
            Event::Resumed { id } => (kinds::RESUMED, id).into_pyobject(py),
            Event::Posted(object) => (kinds::POSTED, object).into_pyobject(py),
            Event::FrameIn { id, frame } => (kinds::FRAME_IN, id, PyBytes::new(py, &frame)).into_pyobject(py),
            Event::LinkUp { link, url } => (kinds::LINK_UP, link, &*url).into_pyobject(py),
            Event::LinkDown { link, reason, status } => {
                (kinds::LINK_DOWN, link, reason, status).into_pyobject(py)
            }
            Event::LinkAsked { id, headers, origin } => {
                (kinds::LINK_ASKED, id, headers, self.connection(py, &origin)?).into_pyobject(py)
            }
            Event::FileSent { id, error, status } => (kinds::FILE_SENT, id, error, status).into_pyobject(py),
            Event::FileAsked { id, headers, origin } => {
                (kinds::FILE_ASKED, id, headers, self.connection(py, &origin)?).into_pyobject(py)
            }
            Event::FileReceived { id, path, size, sha256 } => {
                (kinds::FILE_RECEIVED, id, path.as_os_str(), size, sha256).into_pyobject(py)
            }
            Event::HandshakeRefused { listener, peer, reason, waiting } => {
                // It no longer counts among those that wait.
                drop(waiting);
                (kinds::HANDSHAKE_REFUSED, &*listener, peer, reason).into_pyobject(py)
            }
            Event::Reset { origin, stream, reason, waiting } => {
                drop(waiting);
                (kinds::RESET, &*origin.listener, &origin.peer, stream, reason).into_pyobject(py)
            }
            Event::FileFailed { id, text } => (kinds::FILE_FAILED, id, text).into_pyobject(py),
        }
    }

    /// The dictionary of a call's metadata. Calls in sequence with the same metadata share it.
    fn metadata<'py>(
        &self,
        py: Python<'py>,
        metadata: Metadata,
        origin: &Origin,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let Some(metadata) = metadata else { return Ok(None) };
        let mut latest = origin.latest_metadata.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, object)) = &*latest
            && *known == metadata
        {
            return Ok(Some(object.bind(py).clone()));
        }
        let dict = PyDict::new(py);
        for (index, value) in &metadata {
            dict.set_item(&self.keys[*index], &**value)?;
        }
        let object = dict.into_any();
        *latest = Some((metadata, object.clone().unbind()));
        Ok(Some(object))
    }

    fn connection<'py>(&self, py: Python<'py>, origin: &Origin) -> PyResult<Bound<'py, PyAny>> {
        if let Some(object) = origin.object.get() {
            return Ok(object.bind(py).clone());
        }
        let fields = (&*origin.listener, &origin.peer, origin.common_name.as_deref(), origin.is_tls);
        let fields = fields.into_pyobject(py)?;
        let object = match &self.connection {
            Some(class) => class.bind(py).call1(fields)?,
            None => fields.into_any(),
        };
        Ok(origin.object.get_or_init(|| object.unbind()).bind(py).clone())
    }
}

/// The list of a request's headers. Requests in sequence with the same headers share it, unless they are long.
fn headers<'py>(py: Python<'py>, lines: &str, origin: &Origin) -> PyResult<Bound<'py, PyAny>> {
    const MOST_KEPT_BYTES: usize = 1024;
    let mut latest = origin.latest_headers.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((known, object)) = &*latest
        && **known == *lines
    {
        return Ok(object.bind(py).clone());
    }
    let list = PyList::empty(py);
    for pair in header_pairs(lines) {
        list.append(pair)?;
    }
    let object = list.into_any();
    *latest = (lines.len() <= MOST_KEPT_BYTES).then(|| (lines.into(), object.clone().unbind()));
    Ok(object)
}
