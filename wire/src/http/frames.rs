//! Scanners for the headers of HTTP/2 frames, on their way between the socket and `h2`. They change nothing.
//!
//! `h2` wakes one task for a whole connection, does not say which streams received something, and has no hook
//! for PING. The scanner lists the streams that received a frame, so that only those are polled; it counts
//! pings, to limit them. Validation is left to `h2`, which does not report the streams that it resets: the
//! scanner of sent frames finds them.

use crate::peers::handshake::REQUESTS;

/// The connection preface of HTTP/2 (RFC 9113, section 3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 9;

/// The types of frames.
pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RST_STREAM: u8 = 3;
    pub const PING: u8 = 6;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

const FLAG_ACK: u8 = 0x1;
/// The frame is the last one of its header block.
pub const FLAG_END_HEADERS: u8 = 0x4;

/// Frames seen since the last call of `Pipe::take_activity`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SeenFrames {
    /// Existing streams that received a frame, without consecutive duplicates.
    pub streams: Vec<u32>,
    /// PING frames that are not acknowledgements.
    pub pings: u32,
}

/// Scans received bytes, starting with the connection preface.
#[derive(Debug)]
pub struct FrameScanner {
    header: [u8; HEADER_BYTES],
    have: usize,
    /// Remaining bytes of the current payload, or of the preface.
    skip: usize,
    newest_stream: u32,
    /// The existing stream that the current frame belongs to.
    touches: Option<u32>,
    pub seen: SeenFrames,
}

impl Default for FrameScanner {
    fn default() -> Self {
        FrameScanner {
            header: [0; HEADER_BYTES],
            have: 0,
            skip: PREFACE.len(),
            newest_stream: 0,
            touches: None,
            seen: SeenFrames::default(),
        }
    }
}

impl FrameScanner {
    /// Scans the next received bytes.
    pub fn scan(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.skip > 0 {
                let step = self.skip.min(bytes.len());
                self.skip -= step;
                bytes = &bytes[step..];
                self.end_frame();
                continue;
            }
            let step = (HEADER_BYTES - self.have).min(bytes.len());
            self.header[self.have..self.have + step].copy_from_slice(&bytes[..step]);
            self.have += step;
            bytes = &bytes[step..];
            if self.have == HEADER_BYTES {
                self.have = 0;
                self.begin_frame();
                self.end_frame();
            }
        }
    }

    /// The highest stream number that the client has used.
    pub fn newest_stream(&self) -> u32 {
        self.newest_stream
    }

    /// `h2` acts on a frame once it is complete; only then is its stream worth polling.
    fn end_frame(&mut self) {
        if self.skip > 0 {
            return;
        }
        if let Some(stream) = self.touches.take()
            && self.seen.streams.last() != Some(&stream)
        {
            self.seen.streams.push(stream);
        }
    }

    fn begin_frame(&mut self) {
        let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = self.header;
        self.skip = usize::from(l0) << 16 | usize::from(l1) << 8 | usize::from(l2);
        let stream = u32::from_be_bytes([s0, s1, s2, s3]) & 0x7fff_ffff;
        match kind {
            kind::HEADERS | kind::CONTINUATION => {
                if stream > self.newest_stream {
                    self.newest_stream = stream;
                } else {
                    self.touches = Some(stream);
                }
            }
            kind::DATA | kind::RST_STREAM => self.touches = Some(stream),
            kind::WINDOW_UPDATE if stream != 0 => self.touches = Some(stream),
            kind::PING if flags & FLAG_ACK == 0 => self.seen.pings += 1,
            _ => {}
        }
    }
}

/// A GOAWAY frame (RFC 9113, section 6.8).
pub fn goaway(last_stream: u32, code: u32, debug: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_BYTES + 8 + debug.len());
    frame.extend_from_slice(&(8 + debug.len() as u32).to_be_bytes()[1..]);
    frame.extend_from_slice(&[7, 0, 0, 0, 0, 0]);
    frame.extend_from_slice(&last_stream.to_be_bytes());
    frame.extend_from_slice(&code.to_be_bytes());
    frame.extend_from_slice(debug);
    frame
}

/// The protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    Http2,
    /// A link or a file from another member.
    Peer,
    /// TLS, on a port without it.
    Tls,
    /// More bytes are needed.
    Unknown,
}

/// The first bytes of a TLS connection: the type of the record, and its version.
pub const TLS_HANDSHAKE: &[u8] = &[22, 3];

/// Detects HTTP/2 by its preface and other members by their request line. Everything else is handled as
/// HTTP/1.1.
pub fn protocol_of(first: &[u8]) -> Protocol {
    let known = [
        (&PREFACE[..], Protocol::Http2),
        (REQUESTS[0], Protocol::Peer),
        (REQUESTS[1], Protocol::Peer),
        (TLS_HANDSHAKE, Protocol::Tls),
    ];
    for (beginning, protocol) in known {
        let length = first.len().min(beginning.len());
        if first[..length] == beginning[..length] {
            return if length == beginning.len() { protocol } else { Protocol::Unknown };
        }
    }
    Protocol::Http1
}

/// Scans sent bytes, to detect headers, data and resets.
#[derive(Default)]
pub struct SentScanner {
    /// The header of the current frame; for RST_STREAM also its payload.
    header: [u8; HEADER_BYTES + 4],
    have: usize,
    skip: usize,
    payload: bool,
    /// Streams that were reset, with the error code. NO_ERROR is left out: it follows a complete answer.
    pub resets: Vec<(u32, u32)>,
}

impl SentScanner {
    /// Scans the next sent bytes.
    pub fn scan(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let wanted = if self.have < HEADER_BYTES { HEADER_BYTES } else { self.header.len() };
            let step = (wanted - self.have).min(bytes.len());
            self.header[self.have..self.have + step].copy_from_slice(&bytes[..step]);
            self.have += step;
            bytes = &bytes[step..];
            let [l0, l1, l2, kind, _, s0, s1, s2, s3, code @ ..] = self.header;
            if self.have == self.header.len() {
                self.have = 0;
                if code != [0; 4] {
                    self.resets.push((u32::from_be_bytes([s0, s1, s2, s3]), u32::from_be_bytes(code)));
                }
            } else if self.have == HEADER_BYTES && kind != kind::RST_STREAM {
                self.have = 0;
                self.skip = usize::from(l0) << 16 | usize::from(l1) << 8 | usize::from(l2);
                self.payload |= matches!(kind, kind::HEADERS | kind::CONTINUATION | kind::DATA);
            }
        }
    }

    /// True if headers or data were sent since the last call.
    pub fn take_payload(&mut self) -> bool {
        std::mem::take(&mut self.payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        bytes.extend([kind, flags]);
        bytes.extend(stream.to_be_bytes());
        bytes.extend(payload);
        bytes
    }

    fn conversation() -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        bytes.extend(frame(4, 0, 0, &[]));
        bytes.extend(frame(kind::HEADERS, FLAG_END_HEADERS, 1, b"abc"));
        bytes.extend(frame(kind::DATA, 0, 1, b"hello"));
        bytes.extend(frame(kind::DATA, 1, 1, b""));
        bytes.extend(frame(kind::PING, 0, 0, b"12345678"));
        bytes.extend(frame(kind::PING, FLAG_ACK, 0, b"12345678"));
        bytes.extend(frame(kind::HEADERS, FLAG_END_HEADERS, 3, b"abc"));
        bytes.extend(frame(kind::WINDOW_UPDATE, 0, 0, b"1234"));
        bytes.extend(frame(kind::WINDOW_UPDATE, 0, 3, b"1234"));
        bytes.extend(frame(kind::RST_STREAM, 0, 3, b"1234"));
        bytes
    }

    #[test]
    fn the_result_does_not_depend_on_how_bytes_are_split() {
        let bytes = conversation();
        for size in 1..=bytes.len() {
            let mut scanner = FrameScanner::default();
            bytes.chunks(size).for_each(|chunk| scanner.scan(chunk));
            assert_eq!(scanner.seen, SeenFrames { streams: vec![1, 3], pings: 1 }, "cut at {size}");
            assert_eq!(scanner.newest_stream(), 3);
        }
    }

    #[test]
    fn a_stream_is_listed_when_its_frame_is_complete() {
        let data = frame(kind::DATA, 1, 1, b"hello");
        for cut in 0..data.len() {
            let mut scanner = FrameScanner::default();
            scanner.scan(PREFACE);
            scanner.scan(&data[..cut]);
            assert_eq!(scanner.seen.streams, [], "cut at {cut}");
            scanner.scan(&data[cut..]);
            assert_eq!(scanner.seen.streams, [1], "cut at {cut}");
        }
    }

    #[test]
    fn resets_with_an_error_are_found_however_bytes_are_split() {
        let reset = |stream, code| frame(kind::RST_STREAM, 0, stream, &[0, 0, 0, code]);
        let sent = [reset(1, 7), frame(kind::DATA, 0, 3, &reset(3, 1)), reset(3, 0), reset(5, 1)].concat();
        for size in 1..=sent.len() {
            let mut scanner = SentScanner::default();
            sent.chunks(size).for_each(|chunk| scanner.scan(chunk));
            assert_eq!(scanner.resets, [(1, 7), (5, 1)], "cut at {size}");
        }
    }

    #[test]
    fn the_first_bytes_identify_the_protocol() {
        assert_eq!(protocol_of(b""), Protocol::Unknown);
        assert_eq!(protocol_of(b"P"), Protocol::Unknown);
        assert_eq!(protocol_of(b"POST / HTTP/1.1"), Protocol::Http1);
        assert_eq!(protocol_of(&PREFACE[..23]), Protocol::Unknown);
        assert_eq!(protocol_of(PREFACE), Protocol::Http2);
        assert_eq!(protocol_of(b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n"), Protocol::Http1);
        assert_eq!(protocol_of(b"\x16\x03\x01"), Protocol::Tls);
    }

    #[test]
    fn a_goaway_frame_has_the_specified_layout() {
        let frame = goaway(5, 11, b"too_many_pings");
        assert_eq!(frame[..9], [0, 0, 22, 7, 0, 0, 0, 0, 0]);
        assert_eq!(frame[9..17], [0, 0, 0, 5, 0, 0, 0, 11]);
        assert_eq!(&frame[17..], b"too_many_pings");
    }

    #[test]
    fn sent_payload_is_detected_however_bytes_are_split() {
        let frame = |kind: u8, length: u8| {
            let mut frame = vec![0, 0, length, kind, 0, 0, 0, 0, 1];
            frame.resize(HEADER_BYTES + usize::from(length), kind::DATA);
            frame
        };
        let control = [frame(kind::PING, 8), frame(4, 0), frame(8, 4)].concat();
        let answer = [frame(kind::HEADERS, 3), frame(kind::DATA, 200), frame(kind::HEADERS, 1)].concat();
        for size in 1..20 {
            let mut scanner = SentScanner::default();
            control.chunks(size).for_each(|chunk| scanner.scan(chunk));
            assert!(!scanner.take_payload(), "cut at {size}");
            answer.chunks(size).for_each(|chunk| scanner.scan(chunk));
            assert!(scanner.take_payload(), "cut at {size}");
            control.chunks(size).for_each(|chunk| scanner.scan(chunk));
            assert!(!scanner.take_payload(), "cut at {size}");
        }
    }
}
