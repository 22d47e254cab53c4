//! A connected TCP or Unix socket, with or without TLS.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio_rustls::TlsStream;

use crate::net::address::Address;
use crate::net::source::Source;

const KEEPALIVE: Duration = Duration::from_secs(30);
/// A system call takes about as long as copying so many bytes.
const CALL_BYTES: usize = 4096;

static TRAFFIC: AtomicU64 = AtomicU64::new(0);

/// The work of all sockets so far: the bytes that were read and written, and [`CALL_BYTES`] for each call.
pub fn traffic() -> u64 {
    TRAFFIC.load(Ordering::Relaxed)
}

fn count(bytes: usize) {
    TRAFFIC.fetch_add((CALL_BYTES + bytes) as u64, Ordering::Relaxed);
}

fn counted_write(written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
    written.map_ok(|bytes| {
        count(bytes);
        bytes
    })
}

fn counted_read(
    stream: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    buf: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let before = buf.filled().len();
    Pin::new(stream).poll_read(cx, buf).map_ok(|()| count(buf.filled().len() - before))
}

async fn connect_tcp(target: SocketAddr, source: Source) -> io::Result<TcpStream> {
    let socket = if target.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(target).await
}

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// TLS over one of the others.
    Tls(Box<TlsStream<Socket>>),
}

impl Socket {
    /// Wraps a new TCP connection. Disables Nagle's algorithm and enables TCP keep-alive, as etcd's listeners
    /// do.
    pub fn tcp(stream: TcpStream) -> Self {
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3);
        // Either fails only on a broken connection, which the next read reports.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
        Socket::Tcp(stream)
    }

    /// Connects to the first address of the host that accepts the connection.
    pub async fn connect(address: &Address, source: Source) -> io::Result<Self> {
        match address {
            Address::Tcp { .. } => {
                let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
                let mut targets = address.resolve().await?;
                targets.retain(|target| source.is_none_or(|source| source.is_ipv4() == target.is_ipv4()));
                for target in targets {
                    match connect_tcp(target, source).await {
                        Ok(stream) => return Ok(Socket::tcp(stream)),
                        Err(error) => last = error,
                    }
                }
                Err(last)
            }
            Address::Unix(path) => Ok(Socket::Unix(UnixStream::connect(path).await?)),
        }
    }

    /// Waits for the first byte of a new connection, and leaves it to be read. None if the peer closes before.
    pub async fn peek(&self) -> Option<u8> {
        let mut first = [0];
        let count = match self {
            Socket::Tcp(stream) => stream.peek(&mut first).await,
            Socket::Unix(stream) => {
                // Only `TcpStream` has a safe `peek`; its system call works for any socket.
                let handle = std::net::TcpStream::from(self.duplicate()?);
                stream.async_io(Interest::READABLE, || handle.peek(&mut first)).await
            }
            Socket::Tls(_) => return None,
        };
        (count.ok()? > 0).then_some(first[0])
    }

    /// Limits the unsent data in the kernel's buffer: data there can no longer be dropped or reordered.
    pub fn limit_unsent(&self, bytes: u32) {
        match self {
            Socket::Tcp(stream) => {
                // If this fails, the kernel buffers more and a lost connection is detected later.
                let _ = SockRef::from(stream).set_tcp_notsent_lowat(bytes);
            }
            Socket::Unix(_) => {}
            Socket::Tls(stream) => stream.get_ref().0.limit_unsent(bytes),
        }
    }
}

impl Socket {
    /// A second handle, for non-blocking writes from another thread; None if the socket cannot be duplicated, or
    /// if its data must be encrypted.
    pub fn duplicate(&self) -> Option<socket2::Socket> {
        match self {
            Socket::Tcp(stream) => SockRef::from(stream).try_clone().ok(),
            Socket::Unix(stream) => SockRef::from(stream).try_clone().ok(),
            Socket::Tls(_) => None,
        }
    }

    /// The socket that carries the bytes as they are on the network.
    pub fn below_tls(&mut self) -> &mut Socket {
        match self {
            Socket::Tls(stream) => stream.get_mut().0,
            plain => plain,
        }
    }

    /// Reads into the free capacity of `buffer`; returns 0 at end of stream.
    pub fn poll_read_into(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        let reading = self.read_buf(buffer);
        // Dropping a pending read loses no data.
        std::pin::pin!(reading).as_mut().poll(cx)
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tcp(stream) => counted_read(stream, cx, buf),
            Socket::Unix(stream) => counted_read(stream, cx, buf),
            Socket::Tls(stream) => {
                // Data that TLS has accepted, but could not write yet. Each task that writes also reads, so it is
                // written here when the socket is writable again; the read below reports an error.
                if stream.get_ref().1.wants_write() {
                    let _ = Pin::new(&mut **stream).poll_flush(cx);
                }
                Pin::new(&mut **stream).poll_read(cx, buf)
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Tcp(stream) => counted_write(Pin::new(stream).poll_write(cx, buf)),
            Socket::Unix(stream) => counted_write(Pin::new(stream).poll_write(cx, buf)),
            Socket::Tls(stream) => Pin::new(&mut **stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Tcp(stream) => counted_write(Pin::new(stream).poll_write_vectored(cx, slices)),
            Socket::Unix(stream) => counted_write(Pin::new(stream).poll_write_vectored(cx, slices)),
            Socket::Tls(stream) => Pin::new(&mut **stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tls(stream) => Pin::new(&mut **stream).poll_flush(cx),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Socket::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Socket::Tls(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
        }
    }
}
