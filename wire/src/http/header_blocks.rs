//! Collects each header block of a client, which can span several frames, and passes it through
//! [`crate::http::authority`] on its way to `h2`. All other frames pass unchanged and at once.

use bytes::{Buf, BytesMut};

use crate::http::authority::Table;
use crate::http::frames::{FLAG_END_HEADERS, HEADER_BYTES, PREFACE, kind};

const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// `h2` refuses larger frames.
const MAX_FRAME_BYTES: usize = 16_384;
/// Of the frames of one block. `h2` refuses a block that needs more than seven frames.
const MAX_HELD_BYTES: usize = 7 * (HEADER_BYTES + MAX_FRAME_BYTES);
/// A buffer with a larger capacity is freed once it is empty.
const KEPT_BYTES: usize = 4096;

/// The bytes between the socket and `h2`.
#[derive(Debug)]
pub struct HeaderFilter {
    table: Table,
    /// What `h2` may read.
    ready: BytesMut,
    /// Bytes still to be received that pass unchanged.
    passing: usize,
    /// The frames of an incomplete block as they were received, or an incomplete frame header.
    held: Vec<u8>,
    /// Where the last of them begins.
    frame_at: usize,
    /// The priority and the block in the complete ones.
    payload: Vec<u8>,
}

impl Default for HeaderFilter {
    fn default() -> Self {
        HeaderFilter {
            table: Table::default(),
            ready: BytesMut::new(),
            passing: PREFACE.len(),
            held: Vec::new(),
            frame_at: 0,
            payload: Vec::new(),
        }
    }
}

impl HeaderFilter {
    /// Adds bytes read from the socket.
    pub fn put(&mut self, mut bytes: &[u8]) {
        self.ready.reserve(bytes.len());
        while !bytes.is_empty() {
            let taken;
            if self.passing > 0 {
                (taken, bytes) = bytes.split_at(self.passing.min(bytes.len()));
                self.ready.extend_from_slice(taken);
                self.passing -= taken.len();
            } else {
                let missing = self.frame_end() - self.held.len();
                (taken, bytes) = bytes.split_at(missing.min(bytes.len()));
                self.held.extend_from_slice(taken);
                self.advance();
            }
        }
    }

    /// Passes at most `max` bytes on to `give`.
    pub fn take(&mut self, max: usize, give: impl FnOnce(&[u8])) {
        let count = self.ready.len().min(max);
        give(&self.ready[..count]);
        if count == self.ready.len() && self.ready.capacity() > KEPT_BYTES {
            self.ready = BytesMut::new();
        } else {
            self.ready.advance(count);
        }
    }

    /// True if bytes can be taken.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// True while a header block is incomplete.
    pub fn in_headers(&self) -> bool {
        self.held.len() >= HEADER_BYTES
    }

    /// Where the current frame ends in `held`; where its header ends, while that is incomplete.
    fn frame_end(&self) -> usize {
        let length = match self.held[self.frame_at..].first_chunk::<HEADER_BYTES>() {
            Some([l0, l1, l2, ..]) => u32::from_be_bytes([0, *l0, *l1, *l2]) as usize,
            None => 0,
        };
        self.frame_at + HEADER_BYTES + length
    }

    /// Handles the current frame, as far as it was received.
    fn advance(&mut self) {
        let Some((header, payload)) = self.held[self.frame_at..].split_first_chunk::<HEADER_BYTES>() else {
            return;
        };
        let (is_first, end) = (self.frame_at == 0, self.frame_end());
        let [_, _, _, kind, flags, stream @ ..] = *header;
        if is_first && kind != kind::HEADERS {
            return self.release(end - HEADER_BYTES);
        }
        let is_in_order = is_first || (kind == kind::CONTINUATION && stream == self.held[5..HEADER_BYTES]);
        if !is_in_order || end - self.frame_at > HEADER_BYTES + MAX_FRAME_BYTES || end > MAX_HELD_BYTES {
            return self.give_up();
        }
        if self.held.len() < end {
            return;
        }
        let Some(payload) = (if is_first { without_padding(payload, flags) } else { Some(payload) }) else {
            return self.give_up();
        };
        self.payload.extend_from_slice(payload);
        self.frame_at = end;
        if flags & FLAG_END_HEADERS != 0 {
            self.finish_block();
        }
    }

    /// Writes the filtered block, in as few frames as possible.
    fn finish_block(&mut self) {
        let (mut kind, mut flags) = (kind::HEADERS, self.held[4] & !(FLAG_PADDED | FLAG_END_HEADERS));
        let (mut priority, block) = self.payload.split_at(priority_bytes(flags));
        let block = self.table.filter(block);
        let mut rest = &block[..];
        while flags & FLAG_END_HEADERS == 0 {
            let part;
            (part, rest) = rest.split_at(rest.len().min(MAX_FRAME_BYTES - priority.len()));
            let [_, l0, l1, l2] = ((priority.len() + part.len()) as u32).to_be_bytes();
            let end = if rest.is_empty() { FLAG_END_HEADERS } else { 0 };
            for bytes in [&[l0, l1, l2, kind, flags | end], &self.held[5..HEADER_BYTES], priority, part] {
                self.ready.extend_from_slice(bytes);
            }
            (kind, flags, priority) = (kind::CONTINUATION, end, &[]);
        }
        self.clear();
    }

    /// The client has violated the protocol. `h2` receives what it has sent, and ends the connection with the
    /// right error.
    fn give_up(&mut self) {
        self.release(usize::MAX);
    }

    /// Passes what is held, and so many further bytes, unchanged.
    fn release(&mut self, passing: usize) {
        self.ready.extend_from_slice(&self.held);
        self.passing = passing;
        self.clear();
    }

    fn clear(&mut self) {
        self.frame_at = 0;
        for buffer in [&mut self.held, &mut self.payload] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
    }
}

fn priority_bytes(flags: u8) -> usize {
    if flags & FLAG_PRIORITY == 0 { 0 } else { PRIORITY_BYTES }
}

/// The priority and the part of the block in a HEADERS frame; None if the frame is too short for its flags.
fn without_padding(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    if flags & FLAG_PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    (payload.len() >= priority_bytes(flags)).then_some(payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::frames::kind::{CONTINUATION, DATA, HEADERS};

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn filtered(frames: &[u8], cut: usize) -> Vec<u8> {
        let mut filter = HeaderFilter::default();
        let mut out = Vec::new();
        for chunk in [PREFACE, frames].concat().chunks(cut) {
            filter.put(chunk);
            while filter.is_ready() {
                filter.take(7, |bytes| out.extend_from_slice(bytes));
            }
        }
        out.split_off(PREFACE.len())
    }

    #[test]
    fn only_the_authority_is_removed_however_bytes_are_split() {
        let data = frame(DATA, 1, b"\x41\x04/run");
        let sent = [
            frame(4, 0, b""),
            frame(HEADERS, FLAG_PADDED | FLAG_PRIORITY | 1, b"\x02prior\x83\x41\x04/\0\0"),
            frame(CONTINUATION, 0, b""),
            frame(CONTINUATION, FLAG_END_HEADERS, b"run\x86"),
            data.clone(),
            frame(HEADERS, FLAG_END_HEADERS, b"\xbe"),
        ];
        let expected = [
            frame(4, 0, b""),
            frame(HEADERS, FLAG_END_HEADERS | FLAG_PRIORITY | 1, b"prior\x83\x86"),
            data,
            frame(HEADERS, FLAG_END_HEADERS, b""),
        ];
        for cut in 1..120 {
            assert_eq!(filtered(&sent.concat(), cut), expected.concat(), "cut at {cut}");
        }
    }

    #[test]
    fn a_long_block_stays_within_the_size_of_frames() {
        let block = |first: usize, second: usize| {
            let last = frame(CONTINUATION, FLAG_END_HEADERS, &vec![0x83; second]);
            [frame(HEADERS, 0, &vec![0x83; first]), last].concat()
        };
        assert_eq!(filtered(&block(10_000, 10_000), 999), block(MAX_FRAME_BYTES, 20_000 - MAX_FRAME_BYTES));
    }

    #[test]
    fn violations_pass_unchanged() {
        let begun = frame(HEADERS, 0, b"\x81");
        let mut of_another_stream = frame(CONTINUATION, FLAG_END_HEADERS, b"");
        of_another_stream[8] = 3;
        for sent in [
            [begun.clone(), frame(DATA, 0, b"a")].concat(),
            [begun.clone(), of_another_stream].concat(),
            [begun, frame(CONTINUATION, 0, b"").repeat(MAX_HELD_BYTES / HEADER_BYTES)].concat(),
            frame(HEADERS, FLAG_END_HEADERS | FLAG_PADDED, b"\x02\x81"),
            frame(HEADERS, FLAG_END_HEADERS | FLAG_PRIORITY, b"\x81"),
            frame(HEADERS, FLAG_END_HEADERS, &[0x81; MAX_FRAME_BYTES + 1]),
        ] {
            assert_eq!(filtered(&sent, 5), sent);
        }
    }

    #[test]
    fn a_header_block_is_incomplete_until_its_last_byte() {
        let mut filter = HeaderFilter::default();
        filter.put(&[PREFACE, &frame(DATA, 0, b"a")[..]].concat());
        let block = [frame(HEADERS, 0, b"\x83"), frame(CONTINUATION, FLAG_END_HEADERS, b"\x86")].concat();
        for (count, byte) in block.iter().enumerate() {
            assert_eq!(filter.in_headers(), count >= HEADER_BYTES);
            filter.put(&[*byte]);
        }
        assert!(!filter.in_headers());
    }
}
