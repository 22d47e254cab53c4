//! Events, from the connections to Python.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;

use crate::http::head::Head;
use crate::hub::registry::Permit;

/// A Python object that passes through the inbox unchanged.
#[cfg(not(test))]
pub type Object = pyo3::Py<pyo3::PyAny>;
/// Unit tests are compiled without Python.
#[cfg(test)]
pub type Object = u32;

/// Where a request came from. `object` caches the Python object created from it, `latest_metadata` that of the
/// metadata of its latest call, and `latest_headers` that of the headers of its latest plain HTTP request: most
/// clients send the same with each.
pub struct Origin {
    pub listener: Arc<str>,
    pub peer: String,
    pub common_name: Option<String>,
    pub is_tls: bool,
    pub object: OnceLock<Object>,
    pub latest_metadata: Mutex<Option<(MetadataFields, Object)>>,
    pub latest_headers: Mutex<Option<(Box<str>, Object)>>,
}

/// Headers of a request between members: names, in lower case, and values.
pub type Headers = Vec<(String, String)>;

/// Selected metadata of a call: (index in `Shared::metadata_keys`, value).
pub type Metadata = Option<MetadataFields>;
pub type MetadataFields = Box<[(usize, Box<str>)]>;

/// An event for Python; `_wire.pyi` documents each. `method` is an index in `Methods::paths`.
pub enum Event {
    Call {
        id: u64,
        method: u32,
        message: Bytes,
        origin: Arc<Origin>,
        metadata: Metadata,
    },
    Open {
        id: u64,
        method: u32,
        origin: Arc<Origin>,
        metadata: Metadata,
    },
    /// `permit` counts against the connection's limit of waiting messages.
    Message {
        id: u64,
        message: Bytes,
        permit: Option<Permit>,
    },
    HalfClose {
        id: u64,
    },
    Cancel {
        id: u64,
    },
    Http {
        id: u64,
        head: Head,
        body: Bytes,
        origin: Arc<Origin>,
    },
    HandshakeRefused {
        listener: Arc<str>,
        peer: String,
        reason: String,
        /// Held until Python has taken the event.
        waiting: Arc<()>,
    },
    /// `stream` 0: all streams of the connection.
    Reset {
        origin: Arc<Origin>,
        stream: u32,
        reason: String,
        /// Held until Python has taken the event.
        waiting: Arc<()>,
    },
    Paused {
        id: u64,
    },
    Resumed {
        id: u64,
    },
    Posted(Object),
    LinkUp {
        link: u64,
        url: Arc<str>,
    },
    LinkDown {
        link: u64,
        reason: String,
        status: Option<u16>,
    },
    LinkAsked {
        id: u64,
        headers: Headers,
        origin: Arc<Origin>,
    },
    FrameIn {
        id: u64,
        frame: Bytes,
    },
    FileSent {
        id: u64,
        error: String,
        status: Option<u16>,
    },
    FileAsked {
        id: u64,
        headers: Headers,
        origin: Arc<Origin>,
    },
    FileReceived {
        id: u64,
        path: PathBuf,
        size: u64,
        sha256: String,
    },
    FileFailed {
        id: u64,
        text: String,
    },
}

/// The first byte of frames that need no attention at once; the members agree on it (`etcd_server/transport/peer`).
pub const DEFERRABLE_FRAME: u8 = 0x18;

impl Event {
    /// Whether the event may wait until another one arrives; see [`crate::hub::inbox::Inbox::take`].
    pub fn is_deferrable(&self) -> bool {
        matches!(self, Event::FrameIn { frame, .. } if frame.first() == Some(&DEFERRABLE_FRAME))
    }

    /// Approximate memory that the event holds while it is queued.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 256;
        match self {
            Event::Call { message, .. } | Event::Message { message, .. } => OVERHEAD_BYTES + message.len(),
            Event::FrameIn { frame, .. } => OVERHEAD_BYTES + frame.len(),
            Event::Http { head, body, .. } => OVERHEAD_BYTES + head.size_bytes() + body.len(),
            Event::Posted(_) => 0,
            _ => OVERHEAD_BYTES,
        }
    }
}
