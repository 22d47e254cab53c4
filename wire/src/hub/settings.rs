//! Limits and timeouts of a `Wire`.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};

/// Limits and timeouts, documented at `Wire.__init__`.
#[derive(Debug, Clone)]
pub struct Settings {
    pub max_message_bytes: usize,
    pub size_advice: String,
    pub max_header_bytes: u32,
    pub max_concurrent_streams: u32,
    pub max_inbox_bytes: usize,
    pub stream_buffer_bytes: usize,
    pub keepalive_min_time: Duration,
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    pub header_timeout: Duration,
    pub idle_http_timeout: Duration,
    pub max_frame_bytes: usize,
    pub link_ping: Duration,
    pub link_timeout: Duration,
}

impl Settings {
    /// Flow-control window of one HTTP/2 stream: large enough for one message, so that no message waits for a
    /// window update.
    pub fn stream_window_bytes(&self) -> u32 {
        (self.max_message_bytes + 65_536).clamp(1 << 20, (1 << 31) - 1) as u32
    }

    /// Flow-control window of one HTTP/2 connection.
    pub fn connection_window_bytes(&self) -> u32 {
        self.stream_window_bytes().saturating_mul(2).clamp(8 << 20, (1 << 31) - 1)
    }

    /// Maximum body of a plain HTTP request: the gateway's JSON encodes bytes as base64, which takes 4/3 of
    /// the size, plus field names.
    pub fn max_http_body_bytes(&self) -> usize {
        2 * self.max_message_bytes
    }

    /// The headers and the body of the answer to a request beyond [`Self::max_http_body_bytes`].
    pub fn body_too_large(&self) -> (HeaderMap, Bytes) {
        let (limit, advice) = (self.max_http_body_bytes(), &self.size_advice);
        let separator = if advice.is_empty() { "" } else { ": " };
        let text = format!("request body is larger than the limit of {limit} bytes{separator}{advice}");
        let json = HeaderValue::from_static("application/json");
        (HeaderMap::from_iter([(CONTENT_TYPE, json)]), format!("{{\"message\":{text:?}}}\n").into())
    }

    /// Limit of incomplete requests of one connection.
    pub fn max_unfinished_bytes(&self) -> usize {
        (self.max_inbox_bytes / 4).max(2 * self.max_http_body_bytes())
    }

    /// Limit of incomplete requests and frames of all connections together.
    pub fn max_unfinished_total_bytes(&self) -> usize {
        self.max_inbox_bytes.max(2 * self.max_unfinished_bytes())
    }

    /// Unsent bytes of a connection above which new calls are refused: the client sends but does not read.
    pub fn max_unsent_bytes(&self) -> usize {
        (16 * self.stream_buffer_bytes).max(4 * self.max_message_bytes)
    }

    /// Unsent bytes of a connection above which the next answer ends the connection. Below it, an answer of
    /// any size is accepted.
    pub fn max_answered_bytes(&self) -> usize {
        2 * self.max_unsent_bytes()
    }

    /// Limit of unsent bytes of all connections together.
    pub fn max_unsent_total_bytes(&self) -> usize {
        (2 * self.max_inbox_bytes).max(2 * self.max_answered_bytes())
    }

    /// Time limit for receiving a complete request or frame, given that `bytes` of it have been received.
    pub fn receive_timeout(&self, bytes: usize) -> Duration {
        self.header_timeout + Duration::from_secs(1) * (bytes / Self::MIN_BYTES_PER_S) as u32
    }

    /// Minimum rate at which a request must arrive, after the first `header_timeout`.
    const MIN_BYTES_PER_S: usize = 16_384;

    /// The defaults of `Wire.__init__`.
    #[cfg(test)]
    pub fn for_tests() -> Self {
        Settings {
            max_message_bytes: 2 << 20,
            size_advice: String::new(),
            max_header_bytes: 16_384,
            max_concurrent_streams: 4096,
            max_inbox_bytes: 256 << 20,
            stream_buffer_bytes: 4 << 20,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(7200),
            keepalive_timeout: Duration::from_secs(20),
            header_timeout: Duration::from_secs(10),
            idle_http_timeout: Duration::from_secs(300),
            max_frame_bytes: 64 << 20,
            link_ping: Duration::from_secs(1),
            link_timeout: Duration::from_secs(5),
        }
    }
}
