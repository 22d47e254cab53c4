//! One socket, shared by a connection's task and the protocol library (`h2` or `hyper`) that the task drives.
//!
//! The pipe adds what the libraries have no hook for. The [`FrameScanner`] sees all received bytes. Reading
//! stops while the inbox is full. Bytes written by `h2` are buffered until [`Pipe::flush`], so that a whole
//! batch of answers leaves in one system call. The socket always wakes the connection's task and ignores the
//! waker that the library passes: `h2` is driven with a no-op waker, because it would otherwise wake the
//! running task once for each answer.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http::frames::{FrameScanner, SeenFrames, SentScanner};
use crate::http::header_blocks::HeaderFilter;
use crate::hub::shared::SharedRef;
use crate::net::socket::Socket;

struct State {
    socket: Socket,
    waker: Waker,
    /// Bytes read to detect the protocol.
    prefix: Bytes,
    scanner: Option<FrameScanner>,
    filter: Option<HeaderFilter>,
    out: BytesMut,
    sent: SentScanner,
    /// A write of the library was refused because the buffer was full: it may be in the middle of a frame.
    write_blocked: bool,
    received: bool,
    /// Bytes passed to the library since the task was last woken.
    turn_bytes: usize,
    /// The same for the bytes that `h2` has written.
    turn_out_bytes: usize,
    failed: bool,
}

/// The side of the connection's task.
pub struct Pipe {
    shared: SharedRef,
    /// The connection uses HTTP/2: frames are scanned, and writes buffered.
    http2: bool,
    state: Mutex<State>,
}

/// The side of the protocol library, which reads and writes it like a socket.
pub struct PipeEnd(Arc<Pipe>);

/// What [`Pipe::take_activity`] returns.
pub struct Activity {
    pub seen: SeenFrames,
    pub in_headers: bool,
    /// Bytes were received since the last call.
    pub received: bool,
    /// The streams that `h2` has reset, with the error codes.
    pub resets: Vec<(u32, u32)>,
}

impl Pipe {
    /// Buffered bytes above which writes of the library are refused.
    const MAX_OUT_BYTES: usize = 262_144;
    /// Limit of bytes read in one turn of the task, and of those written.
    const MAX_TURN_BYTES: usize = 262_144;
    /// A shorter answer of HTTP/1.1 is joined, because `send` costs less than `writev`.
    const MAX_JOINED_BYTES: usize = 1024;
    /// A buffer with a larger capacity is freed once it is empty.
    const KEPT_OUT_BYTES: usize = 16_384;

    /// A pipe over `socket`, from which `prefix` was read already. Only HTTP/2 is scanned and buffered.
    pub fn new(shared: SharedRef, socket: Socket, prefix: Bytes, http2: bool) -> Arc<Pipe> {
        let state = State {
            socket,
            waker: Waker::noop().clone(),
            prefix,
            scanner: http2.then(FrameScanner::default),
            filter: http2.then(HeaderFilter::default),
            out: BytesMut::new(),
            sent: SentScanner::default(),
            write_blocked: false,
            received: false,
            turn_bytes: 0,
            turn_out_bytes: 0,
            failed: false,
        };
        Arc::new(Pipe { shared, http2, state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The side for the protocol library.
    pub fn end(self: &Arc<Pipe>) -> PipeEnd {
        PipeEnd(Arc::clone(self))
    }

    /// Begins a turn of the task, and sets the waker that the socket wakes.
    pub fn set_waker(&self, waker: &Waker) {
        let mut state = self.lock();
        (state.turn_bytes, state.turn_out_bytes) = (0, 0);
        if !state.waker.will_wake(waker) {
            state.waker = waker.clone();
        }
    }

    /// What was received since the last call. The stream numbers are swapped into `streams`, which must be
    /// empty.
    pub fn take_activity(&self, streams: &mut Vec<u32>) -> Activity {
        let mut state = self.lock();
        let received = std::mem::take(&mut state.received);
        let resets = std::mem::take(&mut state.sent.resets);
        let state = &mut *state;
        let Some(scanner) = &mut state.scanner else {
            return Activity { seen: SeenFrames::default(), in_headers: false, received, resets };
        };
        std::mem::swap(&mut scanner.seen.streams, streams);
        let pings = std::mem::take(&mut scanner.seen.pings);
        Activity {
            seen: SeenFrames { streams: Vec::new(), pings },
            in_headers: state.filter.as_ref().is_some_and(HeaderFilter::in_headers),
            received,
            resets,
        }
    }

    /// True if `h2` wrote headers or data since the last call.
    pub fn take_sent_payload(&self) -> bool {
        self.lock().sent.take_payload()
    }

    /// Writes the buffer to the socket. True if a refused write of the library can now succeed: drive it
    /// again. Yields the processor if the task has used up its turn.
    pub fn flush(&self) -> bool {
        let mut state = self.lock();
        let unfinished = state.poll_out().is_pending();
        if state.turn_out_bytes >= Pipe::MAX_TURN_BYTES {
            self.shared.inbox.spare_cpu.share();
            return false;
        }
        !unfinished && !state.failed && std::mem::take(&mut state.write_blocked)
    }

    /// Appends a final frame, unless the library is in the middle of writing one.
    pub fn append(&self, make: impl FnOnce(u32) -> Vec<u8>) -> bool {
        let mut state = self.lock();
        if state.write_blocked {
            return false;
        }
        let newest_stream = state.scanner.as_ref().map_or(0, FrameScanner::newest_stream);
        state.out.extend_from_slice(&make(newest_stream));
        true
    }

    /// Writes the rest of the buffer and closes the sending side.
    pub fn poll_finish(&self, cx: &Context<'_>) -> Poll<()> {
        self.set_waker(cx.waker());
        let mut state = self.lock();
        if state.poll_out().is_pending() {
            return Poll::Pending;
        }
        let State { socket, waker, .. } = &mut *state;
        Pin::new(socket).poll_shutdown(&mut Context::from_waker(waker)).map(|_| ())
    }

    /// Reads and discards until the peer closes. With unread bytes, the kernel would reset the connection,
    /// and the peer could lose the last answer.
    pub fn poll_linger(&self, cx: &Context<'_>) -> Poll<()> {
        self.set_waker(cx.waker());
        let mut state = self.lock();
        let State { socket, waker, .. } = &mut *state;
        let mut cx = Context::from_waker(waker);
        let mut discarded = [0; 4096];
        loop {
            let mut buf = ReadBuf::new(&mut discarded);
            // TLS must not be read again after it has failed.
            match Pin::new(socket.below_tls()).poll_read(&mut cx, &mut buf) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(())) if !buf.filled().is_empty() => {}
                Poll::Ready(_) => return Poll::Ready(()),
            }
        }
    }
}

impl State {
    fn read(&mut self, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.prefix.is_empty() {
            let count = self.prefix.len().min(buf.remaining());
            buf.put_slice(&self.prefix.split_to(count));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.socket).poll_read(&mut Context::from_waker(&self.waker), buf)
    }

    fn read_filtered(&mut self, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        loop {
            if let Some(filter) = self.filter.as_mut().filter(|filter| filter.is_ready()) {
                filter.take(buf.remaining(), |bytes| buf.put_slice(bytes));
                return Poll::Ready(Ok(()));
            }
            std::task::ready!(self.read(buf))?;
            match &mut self.filter {
                Some(filter) if buf.filled().len() > before => filter.put(&buf.filled()[before..]),
                // HTTP/1.1, or the end of the stream; an incomplete header block is discarded.
                _ => return Poll::Ready(Ok(())),
            }
            buf.set_filled(before);
        }
    }

    fn poll_out(&mut self) -> Poll<io::Result<()>> {
        let mut cx = Context::from_waker(&self.waker);
        while !self.out.is_empty() {
            match Pin::new(&mut self.socket).poll_write(&mut cx, &self.out) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(count)) if count > 0 => self.out.advance(count),
                Poll::Ready(result) => {
                    self.out.clear();
                    self.failed = true;
                    return Poll::Ready(Err(result.err().unwrap_or(io::ErrorKind::WriteZero.into())));
                }
            }
        }
        if self.out.capacity() > Pipe::KEPT_OUT_BYTES {
            self.out = BytesMut::new();
        }
        Pin::new(&mut self.socket).poll_flush(&mut cx)
    }
}

impl AsyncRead for PipeEnd {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // The registry wakes the connection when the inbox has room again.
        if self.0.shared.inbox.is_full() {
            return Poll::Pending;
        }
        let mut state = self.0.lock();
        if state.turn_bytes >= Pipe::MAX_TURN_BYTES {
            // Publish what was received, and let other tasks run.
            state.waker.wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        std::task::ready!(state.read_filtered(buf))?;
        state.received = true;
        state.turn_bytes += buf.filled().len() - before;
        if let Some(scanner) = &mut state.scanner {
            scanner.scan(&buf.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeEnd {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        if state.failed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if state.scanner.is_none() {
            let State { socket, waker, .. } = &mut *state;
            return Pin::new(socket).poll_write(&mut Context::from_waker(waker), buf);
        }
        if state.turn_out_bytes >= Pipe::MAX_TURN_BYTES {
            // Let other tasks run: a response of 5 MB would delay all others for 2 ms. `yield_now` wakes this
            // task after the runtime has polled the sockets; `wake_by_ref` would leave new requests unread.
            state.write_blocked = true;
            let _pending = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&state.waker));
            return Poll::Pending;
        }
        if state.out.len() >= Pipe::MAX_OUT_BYTES {
            if let Poll::Ready(Err(error)) = state.poll_out() {
                return Poll::Ready(Err(error));
            }
            if state.out.len() >= Pipe::MAX_OUT_BYTES {
                state.write_blocked = true;
                return Poll::Pending;
            }
        }
        state.turn_out_bytes += buf.len();
        state.sent.scan(buf);
        state.out.extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.0.http2 {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(cx, first.map_or(&[], |slice| slice));
        }
        let mut state = self.0.lock();
        let State { socket, waker, out, .. } = &mut *state;
        let cx = &mut Context::from_waker(waker);
        if slices.iter().map(|slice| slice.len()).sum::<usize>() > Pipe::MAX_JOINED_BYTES {
            return Pin::new(socket).poll_write_vectored(cx, slices);
        }
        slices.iter().for_each(|slice| out.extend_from_slice(slice));
        let written = Pin::new(socket).poll_write(cx, out);
        out.clear();
        written
    }

    /// True for HTTP/1.1, so that `hyper` does not copy the body: it stays counted in its gauge until it is
    /// written.
    fn is_write_vectored(&self) -> bool {
        !self.0.http2
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.http2 {
            return Poll::Ready(Ok(()));
        }
        let mut state = self.0.lock();
        let State { socket, waker, .. } = &mut *state;
        Pin::new(socket).poll_flush(&mut Context::from_waker(waker))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.poll_out()?.is_pending() {
            return Poll::Pending;
        }
        let State { socket, waker, .. } = &mut *state;
        Pin::new(socket).poll_shutdown(&mut Context::from_waker(waker))
    }
}
