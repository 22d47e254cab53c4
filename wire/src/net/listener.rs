//! Listening sockets, accepted connections, and the choice of the protocol by the first bytes.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener as StdTcpListener, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, UnixListener};

use crate::http::frames::{Protocol, TLS_HANDSHAKE, protocol_of};
use crate::http::http1::Http1;
use crate::http::http2::Http2;
use crate::hub::counters::Counters;
use crate::hub::event::Origin;
use crate::hub::registry::Mailbox;
use crate::hub::shared::SharedRef;
use crate::net::address::{Address, Endpoint};
use crate::net::pipe::Pipe;
use crate::net::quota::Admission;
use crate::net::secure;
use crate::net::socket::Socket;
use crate::peers::{handshake, incoming};

const BACKLOG: u32 = 4096;
/// Pause after a failed accept, such as "too many open files".
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a connection that this side closes waits for the peer to close it too.
const LINGER: Duration = Duration::from_secs(3);

/// Whether a listener serves connections with TLS, without it, or both.
#[derive(Default)]
pub struct Schemes {
    /// The name of the configuration.
    tls: OnceLock<Arc<str>>,
    has_plain: AtomicBool,
}

impl Schemes {
    /// Serves TLS with this configuration, or connections without TLS, from now on. False if it does already.
    pub fn add(&self, tls: Option<Arc<str>>) -> bool {
        match tls {
            Some(tls) => self.tls.set(tls).is_ok(),
            None => !self.has_plain.swap(true, Ordering::Relaxed),
        }
    }

    /// The TLS configuration for a new connection; None if it is served without TLS.
    async fn choose(&self, socket: &Socket) -> Option<&str> {
        let tls = self.tls.get()?;
        let is_tls = !self.has_plain.load(Ordering::Relaxed) || socket.peek().await == Some(TLS_HANDSHAKE[0]);
        is_tls.then_some(tls)
    }
}

/// A listening socket.
pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl Listener {
    /// Binds the address; must be called within a tokio runtime. Returns the endpoint with the actual port.
    pub fn open(endpoint: &Endpoint) -> io::Result<(Listener, Endpoint)> {
        match &endpoint.address {
            Address::Tcp { host, port } => {
                let bare = host.trim_start_matches('[').trim_end_matches(']');
                let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
                for address in ipv4_first((bare, *port).to_socket_addrs()?.collect()) {
                    match open_tcp(address) {
                        Ok(listener) => {
                            let port = listener.local_addr()?.port();
                            let listener = TcpListener::from_std(listener)?;
                            let address = Address::Tcp { host: host.clone(), port };
                            return Ok((Listener::Tcp(listener), Endpoint { address, ..*endpoint }));
                        }
                        Err(error) => last = error,
                    }
                }
                Err(last)
            }
            Address::Unix(path) => {
                remove_stale(path)?;
                let listener = StdUnixListener::bind(path)?;
                listener.set_nonblocking(true)?;
                let listener = UnixListener::from_std(listener)?;
                Ok((Listener::Unix(listener, path.clone()), endpoint.clone()))
            }
        }
    }

    async fn accept(&self) -> io::Result<(Socket, String)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Socket::tcp(stream), peer.to_string()))
            }
            Listener::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), String::new()))
            }
        }
    }

    /// Accepts connections until the task is aborted. Each connection has a task of its own.
    pub async fn run(self, shared: SharedRef, name: Arc<str>, schemes: Arc<Schemes>) {
        loop {
            match self.accept().await {
                Ok((socket, peer)) => {
                    // A surplus client is closed at once. In the backlog it would wait instead of trying
                    // another member.
                    let Some(admission) = shared.quotas.admit(&name) else {
                        Counters::add(&shared.counters.connections_refused_total, 1);
                        continue;
                    };
                    let (name, schemes) = (Arc::clone(&name), Arc::clone(&schemes));
                    tokio::spawn(serve(Arc::clone(&shared), socket, name, schemes, peer, admission));
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Listener::Unix(_, path) = self {
            // The file may already be gone; nothing depends on it any more.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Tries IPv4 addresses first, as Go does: clients that resolve "localhost" to 127.0.0.1 must reach the
/// server even if the resolver here returns ::1 first.
fn ipv4_first(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
}

fn open_tcp(address: SocketAddr) -> io::Result<StdTcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

/// Removes the socket file of a process that has ended. If a process still accepts connections on it, the
/// file stays and binding fails.
fn remove_stale(path: &Path) -> io::Result<()> {
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && StdUnixStream::connect(path).is_err() {
        std::fs::remove_file(path)?;
    }
    Ok(())
}

/// Serves one connection until it is closed.
async fn serve(
    shared: SharedRef,
    mut socket: Socket,
    listener: Arc<str>,
    schemes: Arc<Schemes>,
    peer: String,
    _admission: Admission,
) {
    let counters = &shared.counters;
    Counters::add(&counters.connections_total, 1);
    counters.connections_open.fetch_add(1, Ordering::Relaxed);
    let open_connection = OpenConnection { shared: Arc::clone(&shared) };
    let mut common_name = None;
    // Boxed, so that the future does not grow by its size.
    let choosing = Box::pin(tokio::time::timeout(shared.settings.header_timeout, schemes.choose(&socket)));
    let Ok(tls) = choosing.await else { return };
    if let Some(tls) = tls {
        // Boxed, so that the futures of connections without TLS do not grow by its size.
        let Some(secured) = Box::pin(secure_connection(&shared, tls, socket, &listener, &peer)).await else {
            return;
        };
        (socket, common_name) = secured;
    }
    let first = tokio::time::timeout(shared.settings.header_timeout, detect_protocol(&mut socket)).await;
    if let Ok(Some((Protocol::Tls, _))) = first {
        secure::refuse_tls(&mut socket).await;
        secure::report(&shared, &listener, peer, "it uses TLS, and the port does not".to_owned());
    } else if let Ok(Some((protocol, first))) = first {
        let origin = Arc::new(Origin {
            listener,
            peer,
            common_name,
            is_tls: tls.is_some(),
            object: OnceLock::new(),
            latest_metadata: Mutex::default(),
            latest_headers: Mutex::default(),
        });
        let (number, mailbox) = shared.registry.add();
        let registration = Registration { shared: Arc::clone(&shared), number };
        if protocol == Protocol::Peer {
            // Boxed, so that the futures of other connections do not grow by its size.
            let serving = Box::pin(incoming::serve(&shared, socket, first, origin, number, mailbox));
            let socket = serving.await;
            drop(registration);
            incoming::linger(socket).await;
        } else {
            serve_http(&shared, socket, protocol, first, origin, mailbox, registration).await;
        }
    }
    drop(open_connection);
}

/// Performs the TLS handshake. None if the client is refused, which is reported.
async fn secure_connection(
    shared: &SharedRef,
    tls: &str,
    socket: Socket,
    listener: &Arc<str>,
    peer: &str,
) -> Option<(Socket, Option<String>)> {
    let refused = match secure::accept(shared, tls, socket, peer).await {
        Ok(secured) => return Some(secured),
        Err(refused) => refused,
    };
    if let Some(reason) = &refused.reason {
        secure::report(shared, listener, peer.to_owned(), reason.clone());
    }
    if let Some(mut socket) = refused.socket {
        if refused.is_secured {
            let answering = handshake::respond(
                &mut socket,
                secure::WRONG_ADDRESS,
                refused.reason.as_deref().unwrap_or_default(),
            );
            let _ = tokio::time::timeout(LINGER, answering).await;
        }
        incoming::linger(socket).await;
    }
    None
}

async fn serve_http(
    shared: &SharedRef,
    socket: Socket,
    protocol: Protocol,
    first: BytesMut,
    origin: Arc<Origin>,
    mailbox: Arc<Mailbox>,
    registration: Registration,
) {
    let (http2, number) = (protocol == Protocol::Http2, registration.number);
    let pipe = Pipe::new(Arc::clone(shared), socket, first.freeze(), http2);
    if http2 {
        Http2::new(Arc::clone(shared), Arc::clone(&pipe), origin, number, mailbox).await;
    } else {
        Http1::new(Arc::clone(shared), Arc::clone(&pipe), origin, number, mailbox).await;
    }
    // Do not wait longer for a peer that neither reads nor closes.
    let finishing = poll_fn(|cx| pipe.poll_finish(cx));
    let finished = tokio::time::timeout(LINGER, finishing).await;
    drop(registration);
    if finished.is_ok() {
        let lingering = poll_fn(|cx| pipe.poll_linger(cx));
        let _ = tokio::time::timeout(LINGER, lingering).await;
    }
}

/// Reads until the protocol is known; None if the peer closes before that.
async fn detect_protocol(socket: &mut Socket) -> Option<(Protocol, BytesMut)> {
    let mut first = BytesMut::with_capacity(4096);
    loop {
        if socket.read_buf(&mut first).await.ok()? == 0 {
            return None;
        }
        match protocol_of(&first) {
            Protocol::Unknown => {}
            protocol => return Some((protocol, first)),
        }
    }
}

/// Counts a connection as open until it is dropped.
struct OpenConnection {
    shared: SharedRef,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.shared.counters.connections_open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection's entry in the registry, removed when dropped.
struct Registration {
    shared: SharedRef,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.registry.remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_means_its_ipv4_address_first() {
        let addresses = ["[::1]:1", "127.0.0.1:1", "127.0.0.2:1"].map(|text| text.parse().unwrap());
        let ordered: Vec<_> = ipv4_first(addresses.to_vec()).iter().map(ToString::to_string).collect();
        assert_eq!(ordered, ["127.0.0.1:1", "127.0.0.2:1", "[::1]:1"]);
    }
}
