//! Parses the tuples that are passed to `Wire.send`.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use http::header::{HeaderName, HeaderValue};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};

use crate::http::grpc::Framed;
use crate::hub::command::{AnswerHeaders, Command};
use crate::peers::queue::Frame;

/// The operations, with their names in `_wire.pyi`.
pub const OPERATIONS: [(&str, u8); 13] = [
    ("REPLY", operations::REPLY),
    ("FAIL", operations::FAIL),
    ("DELIVER", operations::DELIVER),
    ("RESPOND", operations::RESPOND),
    ("BEGIN", operations::BEGIN),
    ("CHUNK", operations::CHUNK),
    ("FINISH", operations::FINISH),
    ("FRAME_OUT", operations::FRAME_OUT),
    ("LINK_ACCEPT", operations::LINK_ACCEPT),
    ("LINK_REFUSE", operations::LINK_REFUSE),
    ("FILE_ACCEPT", operations::FILE_ACCEPT),
    ("FILE_REFUSE", operations::FILE_REFUSE),
    ("FILE_DONE", operations::FILE_DONE),
];

mod operations {
    pub const REPLY: u8 = 1;
    pub const FAIL: u8 = 2;
    pub const DELIVER: u8 = 3;
    pub const RESPOND: u8 = 4;
    pub const BEGIN: u8 = 5;
    pub const CHUNK: u8 = 6;
    pub const FINISH: u8 = 7;
    pub const FRAME_OUT: u8 = 8;
    pub const LINK_ACCEPT: u8 = 9;
    pub const LINK_REFUSE: u8 = 10;
    pub const FILE_ACCEPT: u8 = 11;
    pub const FILE_REFUSE: u8 = 12;
    pub const FILE_DONE: u8 = 13;
}

/// One tuple: a command for a connection, or a frame for a link.
pub enum Reply {
    Command(u64, Command),
    Frame(u64, Frame),
}

/// Parses one tuple; the errors are Python exceptions.
pub fn parse_reply<'py>(
    reply: &Bound<'py, PyAny>,
    max_frame_bytes: usize,
    latest: &mut Latest<'py>,
) -> PyResult<Reply> {
    let tuple = reply.cast::<PyTuple>()?;
    let size = tuple.len();
    if size < 2 {
        return Err(PyValueError::new_err("a reply has at least an operation and an id"));
    }
    let kind: u8 = tuple.get_borrowed_item(0)?.extract()?;
    let id: u64 = tuple.get_borrowed_item(1)?.extract()?;
    let expected = match kind {
        operations::FINISH | operations::LINK_ACCEPT => 2,
        operations::REPLY | operations::DELIVER | operations::CHUNK | operations::FILE_ACCEPT => 3,
        operations::FAIL
        | operations::BEGIN
        | operations::FRAME_OUT
        | operations::LINK_REFUSE
        | operations::FILE_REFUSE
        | operations::FILE_DONE => 4,
        operations::RESPOND => 5,
        other => return Err(PyValueError::new_err(format!("{other} is not an operation of send"))),
    };
    if size != expected {
        return Err(PyValueError::new_err(format!("operation {kind} has {expected} items, not {size}")));
    }
    let command = match kind {
        operations::REPLY => Command::Reply { message: framed(tuple)? },
        operations::DELIVER => Command::Deliver { message: latest.message(tuple)? },
        operations::FAIL => Command::Fail {
            code: tuple.get_borrowed_item(2)?.extract()?,
            text: tuple.get_borrowed_item(3)?.extract()?,
        },
        operations::RESPOND => {
            let (status, headers) = status_and_headers(tuple, false, &mut latest.headers)?;
            Command::Respond { status, headers, body: body(tuple, 4)? }
        }
        operations::BEGIN => {
            let (status, headers) = status_and_headers(tuple, true, &mut latest.headers)?;
            Command::Begin { status, headers }
        }
        operations::CHUNK => Command::Chunk { body: body(tuple, 2)? },
        operations::FRAME_OUT => return Ok(Reply::Frame(id, frame(tuple, max_frame_bytes)?)),
        operations::LINK_ACCEPT => Command::LinkAccept,
        operations::LINK_REFUSE | operations::FILE_REFUSE => {
            let (status, text) = status_and_text(tuple, 300)?;
            Command::Refuse { status, text }
        }
        operations::FILE_ACCEPT => Command::FileAccept { path: tuple.get_borrowed_item(2)?.extract()? },
        operations::FILE_DONE => {
            let (status, text) = status_and_text(tuple, 200)?;
            Command::FileDone { status, text }
        }
        _ => Command::Finish,
    };
    Ok(Reply::Command(id, command))
}

fn frame(tuple: &Bound<'_, PyTuple>, max_bytes: usize) -> PyResult<Frame> {
    let item = tuple.get_borrowed_item(2)?;
    let payload = item.cast::<PyBytes>()?;
    let payload = payload.as_bytes();
    if payload.len() > max_bytes {
        let text = format!("a frame of {} bytes: expected at most {max_bytes}", payload.len());
        return Err(PyValueError::new_err(text));
    }
    let droppable = tuple.get_borrowed_item(3)?.extract()?;
    Ok(Frame { payload: Bytes::copy_from_slice(payload), droppable })
}

/// The status and text of a refusal or another final answer.
fn status_and_text(tuple: &Bound<'_, PyTuple>, low: u16) -> PyResult<(u16, String)> {
    let status: u16 = tuple.get_borrowed_item(2)?.extract()?;
    if !(low..600).contains(&status) {
        return Err(PyValueError::new_err(format!("{status} is not a status from {low} to 599")));
    }
    Ok((status, tuple.get_borrowed_item(3)?.extract()?))
}

/// The item at `position` as an HTTP body. A large one is not copied, because that would block the loop.
fn body(tuple: &Bound<'_, PyTuple>, position: usize) -> PyResult<Bytes> {
    let item = tuple.get_borrowed_item(position)?;
    let body = item.cast::<PyBytes>()?;
    Ok(if body.as_bytes().len() < Framed::LARGE_BYTES {
        Bytes::copy_from_slice(body.as_bytes())
    } else {
        Bytes::from_owner(PyBackedBytes::from(body.to_owned()))
    })
}

/// A message: bytes, or a tuple of its parts.
fn framed(tuple: &Bound<'_, PyTuple>) -> PyResult<Framed> {
    let item = tuple.get_borrowed_item(2)?;
    if let Ok(message) = item.cast::<PyBytes>()
        && message.as_bytes().len() < Framed::LARGE_BYTES
    {
        return Ok(Framed::new(&[message.as_bytes()], Vec::new()));
    }
    let parts: Vec<Bound<'_, PyBytes>> = match item.cast::<PyTuple>() {
        Ok(parts) => parts.iter().map(|part| Ok(part.cast_into::<PyBytes>()?)).collect::<PyResult<_>>()?,
        Err(_) => vec![item.cast::<PyBytes>()?.to_owned()],
    };
    if parts.iter().map(|part| part.as_bytes().len()).sum::<usize>() > u32::MAX as usize {
        return Err(PyValueError::new_err("a message is longer than gRPC allows"));
    }
    let copied = parts.iter().take_while(|part| part.as_bytes().len() < Framed::LARGE_BYTES).count();
    let first: Vec<&[u8]> = parts[..copied].iter().map(|part| part.as_bytes()).collect();
    let rest = parts[copied..].iter().map(|part| Bytes::from_owner(PyBackedBytes::from(part.clone())));
    Ok(Framed::new(&first, rest.collect()))
}

/// `may_upgrade`: the status may be 101, which accepts a WebSocket.
fn status_and_headers<'py>(
    tuple: &Bound<'py, PyTuple>,
    may_upgrade: bool,
    latest: &mut LatestHeaders<'py>,
) -> PyResult<(StatusCode, AnswerHeaders)> {
    let number: u16 = tuple.get_borrowed_item(2)?.extract()?;
    let status = StatusCode::from_u16(number)
        .ok()
        .filter(|status| {
            !status.is_informational() || (may_upgrade && *status == StatusCode::SWITCHING_PROTOCOLS)
        })
        .ok_or_else(|| PyValueError::new_err(format!("{number} is not a final HTTP status")))?;
    let pairs = tuple.get_borrowed_item(3)?;
    Ok((status, latest.parse(&*pairs.cast::<PyList>()?)?))
}

/// What a reply can share with the one before it in a batch.
#[derive(Default)]
pub struct Latest<'py> {
    headers: LatestHeaders<'py>,
    message: Option<(Bound<'py, PyAny>, Option<Framed>)>,
}

impl<'py> Latest<'py> {
    /// The message of a delivery. Watchers of an event often get the same object; from the second one on they
    /// share a copy. Sharing the first would cost each single message an allocation.
    fn message(&mut self, tuple: &Bound<'py, PyTuple>) -> PyResult<Framed> {
        let item = tuple.get_item(2)?;
        match &mut self.message {
            Some((known, Some(shared))) if known.is(&item) => Ok(shared.clone()),
            Some((known, shared)) if known.is(&item) => Ok(shared.insert(framed(tuple)?).clone()),
            _ => {
                self.message = Some((item, None));
                framed(tuple)
            }
        }
    }
}

/// The headers of the latest answer in a batch. The next answer usually has the same names, and most of the values,
/// in the same order, and often as the same objects; these are shared, and not checked and copied again.
#[derive(Default)]
pub struct LatestHeaders<'py> {
    list: Option<(Bound<'py, PyList>, AnswerHeaders)>,
    pairs: Vec<(Bound<'py, PyAny>, HeaderName, HeaderValue)>,
}

impl<'py> LatestHeaders<'py> {
    /// Parses a list of (name, value); the errors are Python exceptions.
    pub fn parse(&mut self, list: &Bound<'py, PyList>) -> PyResult<AnswerHeaders> {
        if let Some((known, headers)) = &self.list
            && known.is(list)
        {
            return Ok(headers.clone());
        }
        self.pairs.truncate(list.len());
        for (position, pair) in list.iter().enumerate() {
            if !self.pairs.get(position).is_some_and(|(known, ..)| known.is(&pair)) {
                self.replace(position, pair)?;
            }
        }
        let pairs: Arc<[_]> =
            self.pairs.iter().map(|(_, name, value)| (name.clone(), value.clone())).collect();
        Ok(self.list.insert((list.clone(), AnswerHeaders(pairs))).1.clone())
    }

    fn replace(&mut self, position: usize, pair: Bound<'py, PyAny>) -> PyResult<()> {
        let (name, value): (Bound<'_, PyString>, Bound<'_, PyString>) =
            pair.extract().map_err(|_| PyTypeError::new_err("headers are a list of (str, str)"))?;
        let (name, value) = (name.to_str()?, value.to_str()?);
        let wrong = || PyValueError::new_err(format!("header {name:?}: {value:?} cannot be sent"));
        let new_value = || HeaderValue::from_str(value).map_err(|_| wrong());
        match self.pairs.get_mut(position) {
            // Names are compared without regard to case.
            Some((known, known_name, known_value)) if known_name == name => {
                if known_value != value {
                    *known_value = new_value()?;
                }
                *known = pair;
            }
            _ => {
                self.pairs.truncate(position);
                let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| wrong())?;
                self.pairs.push((pair, name, new_value()?));
            }
        }
        Ok(())
    }
}
