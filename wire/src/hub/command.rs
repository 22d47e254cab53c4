//! Commands, from Python to one stream of a connection, and the IDs that address a stream.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::http::grpc::Framed;

/// Low bits of an ID, which hold the number of the stream (or HTTP/1.1 exchange) within its connection.
pub const STREAM_BITS: u32 = 31;

/// The connection number in an ID.
pub fn connection_of(id: u64) -> u64 {
    id >> STREAM_BITS
}

/// The stream or exchange number in an ID.
pub fn stream_of(id: u64) -> u32 {
    (id & ((1 << STREAM_BITS) - 1)) as u32
}

/// The ID of one stream of a connection. Neither number is ever reused.
pub fn id_of(connection: u64, stream: u32) -> u64 {
    (connection << STREAM_BITS) | u64::from(stream)
}

/// The headers of an answer; several answers can share them.
#[derive(Debug, Clone)]
pub struct AnswerHeaders(pub Arc<[(HeaderName, HeaderValue)]>);

impl AnswerHeaders {
    /// The connection's task calls this, so that Python's thread has less to do, and need not allocate what
    /// another thread frees.
    pub fn to_map(&self) -> HeaderMap {
        self.0.iter().cloned().collect()
    }
}

/// A command from Python; `_wire.pyi` documents each.
#[derive(Debug, Clone)]
pub enum Command {
    Reply {
        message: Framed,
    },
    Fail {
        code: u32,
        text: String,
    },
    Deliver {
        message: Framed,
    },
    Respond {
        status: StatusCode,
        headers: AnswerHeaders,
        body: Bytes,
    },
    Begin {
        status: StatusCode,
        headers: AnswerHeaders,
    },
    Chunk {
        body: Bytes,
    },
    Finish,
    LinkAccept,
    /// Refuses a link or a file.
    Refuse {
        status: u16,
        text: String,
    },
    FileAccept {
        path: PathBuf,
    },
    FileDone {
        status: u16,
        text: String,
    },
}

impl Command {
    /// Bytes that the command adds to the unsent bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Command::Reply { message } | Command::Deliver { message } => message.len(),
            Command::Respond { body, .. } | Command::Chunk { body } => body.len(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_carry_both_numbers() {
        let id = id_of(12_345_678_901, (1 << 31) - 1);
        assert_eq!(connection_of(id), 12_345_678_901 & ((1 << 33) - 1));
        assert_eq!(stream_of(id), (1 << 31) - 1);
    }
}
