//! TLS handshakes: of accepted connections, and of connections to other members.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::AsyncWriteExt;
use tokio::net::lookup_host;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::hub::counters::Counters;
use crate::hub::event::Event;
use crate::hub::shared::SharedRef;
use crate::net::address::{Address, Endpoint};
use crate::net::socket::Socket;
use crate::net::source::Source;
use crate::tls::certificate::Names;
use crate::tls::pending::Handshakes;
use crate::tls::reason::reason_of;

/// The alert `handshake_failure`, for a client that uses TLS on a port without it.
const ALERT: [u8; 7] = [21, 3, 1, 0, 2, 2, 40];

/// The HTTP status for a client whose certificate is not for its address.
pub const WRONG_ADDRESS: u16 = 403;

/// A connection that is refused.
#[derive(Default)]
pub struct Refused {
    /// None if the client has only closed the connection, as the health checks of load balancers do.
    pub reason: Option<String>,
    /// The socket, unless the handshake has not ended. It must be closed slowly, or the client could lose the alert.
    pub socket: Option<Socket>,
    /// The handshake has succeeded, so the client can receive a response with the reason.
    pub is_secured: bool,
}

impl Refused {
    fn because(reason: String) -> Self {
        Refused { reason: Some(reason), ..Refused::default() }
    }
}

/// Performs the handshake on an accepted connection. Returns the socket, and the common name of the client's
/// certificate.
pub async fn accept(
    shared: &SharedRef,
    name: &str,
    socket: Socket,
    peer: &str,
) -> Result<(Socket, Option<String>), Refused> {
    let missing = || Refused::because("the listener has no TLS configuration".to_owned());
    let tls = shared.tls.server(name).ok_or_else(missing)?;
    let timeout = shared.settings.header_timeout;
    let (_entry, ended) = shared.handshakes.begin(Instant::now(), timeout / 2);
    let handshake = TlsAcceptor::from(Arc::clone(&tls.config)).accept(socket).into_fallible();
    let stream = tokio::select! {
        result = tokio::time::timeout(timeout, handshake) => match result {
            Ok(result) => result.map_err(|(error, socket)| Refused {
                reason: is_refused(&error).then(|| reason_of(&error)),
                socket: Some(socket),
                is_secured: false,
            })?,
            Err(_) => {
                let text = format!("it has not finished the TLS handshake within {timeout:?}");
                return Err(Refused::because(text));
            }
        },
        _ = ended => {
            let text = format!("more than {} TLS handshakes at the same time", Handshakes::MAX);
            return Err(Refused::because(text));
        }
    };
    let certificate = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
    let names = certificate.and_then(|certificate: &CertificateDer<'_>| Names::of(certificate));
    let socket = Socket::Tls(Box::new(TlsStream::Server(stream)));
    if tls.check_address
        && let Some(names) = &names
        && let Ok(address) = peer.parse::<SocketAddr>()
        && let Err(reason) = check_address(names, address.ip()).await
    {
        return Err(Refused { reason: Some(reason), socket: Some(socket), is_secured: true });
    }
    Ok((socket, names.and_then(|names| names.common_name)))
}

fn is_refused(error: &io::Error) -> bool {
    !matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

/// Reports a refused handshake.
pub fn report(shared: &SharedRef, listener: &Arc<str>, peer: String, reason: String) {
    Counters::add(&shared.counters.handshakes_refused_total, 1);
    // The counter is complete; the events are for the log, which has a limit of its own.
    let waiting = Arc::clone(&shared.handshakes.refused);
    if Arc::strong_count(&waiting) <= MAX_EVENTS {
        let listener = Arc::clone(listener);
        shared.inbox.push_all(&mut vec![Event::HandshakeRefused { listener, peer, reason, waiting }]);
    }
}

/// Events of refused handshakes that may wait for Python.
const MAX_EVENTS: usize = 64;

/// Answers a client that uses TLS on a port without it.
pub async fn refuse_tls(socket: &mut Socket) {
    // An error means that the client has closed the connection.
    let _ = socket.write_all(&ALERT).await;
}

/// Connects to another member, with a handshake if the URL requires TLS; the error says what failed.
pub async fn connect(shared: &SharedRef, endpoint: &Endpoint, source: Source) -> Result<Socket, String> {
    let socket = Socket::connect(&endpoint.address, source).await.map_err(|error| error.to_string())?;
    if !endpoint.is_tls {
        return Ok(socket);
    }
    let config = shared.tls.client().ok_or("no TLS configuration for connections to other members")?;
    let host = match &endpoint.address {
        Address::Tcp { host, .. } => host.trim_start_matches('[').trim_end_matches(']').to_owned(),
        Address::Unix(_) => "localhost".to_owned(),
    };
    let name = ServerName::try_from(host).map_err(|_| "the URL has no host name that TLS could check")?;
    let stream = TlsConnector::from(config).connect(name, socket).await;
    let stream = stream.map_err(|error| format!("TLS: {}", reason_of(&error)))?;
    Ok(Socket::Tls(Box::new(TlsStream::Client(stream))))
}

/// Checks that a certificate is valid for the address that its owner connects from. A certificate without hosts and
/// addresses is valid for all. As etcd (client/pkg/transport/listener_tls.go, `checkCertSAN`).
async fn check_address(names: &Names, address: IpAddr) -> Result<(), String> {
    let address = address.to_canonical();
    if names.addresses.contains(&address) || (names.addresses.is_empty() && names.hosts.is_empty()) {
        return Ok(());
    }
    let (wildcards, hosts): (Vec<&String>, Vec<&String>) =
        names.hosts.iter().partition(|host| host.starts_with("*."));
    for host in &hosts {
        let found = lookup_host((host.as_str(), 0)).await;
        if found.is_ok_and(|mut found| found.any(|found| found.ip().to_canonical() == address)) {
            return Ok(());
        }
    }
    if !names.hosts.is_empty()
        && let Ok(name) = name_of(address).await
        && (hosts.iter().any(|host| **host == name)
            || wildcards.iter().any(|wildcard| name.ends_with(&wildcard[1..])))
    {
        return Ok(());
    }
    Err(format!("its certificate is for {}, not for its address {address}", names.listed()))
}

/// The name of an address, from the resolver of the system.
async fn name_of(address: IpAddr) -> io::Result<String> {
    let looking_up = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address));
    let name = looking_up.await.map_err(io::Error::other)??;
    Ok(name.trim_end_matches('.').to_owned())
}
