//! A connected socket that does not block, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use mio::{Interest, Registry, Token};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// A socket of the load.
pub enum Socket {
    /// Without TLS.
    Plain(mio::net::TcpStream),
    /// With TLS, whose handshake is complete.
    Tls(Box<(mio::net::TcpStream, ClientConnection)>),
}

/// Reads the CAs for TLS from a file.
pub fn tls_config(path: &str) -> Result<Arc<ClientConfig>, String> {
    let wrong = |error: &dyn std::fmt::Display| format!("--ca {path}: {error}");
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path).map_err(|error| wrong(&error))? {
        roots.add(certificate.map_err(|error| wrong(&error))?).map_err(|error| wrong(&error))?;
    }
    if roots.is_empty() {
        return Err(wrong(&"expected PEM certificates"));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| wrong(&error))?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

impl Socket {
    /// Connects and registers the socket; with a configuration, performs the TLS handshake first.
    pub fn connect(
        address: SocketAddr,
        tls: Option<&Arc<ClientConfig>>,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&address, CONNECT_LIMIT)?;
        socket.set_nodelay(true)?;
        let mut session = None;
        if let Some(config) = tls {
            let name = ServerName::IpAddress(address.ip().into());
            let mut opened = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
            while opened.is_handshaking() {
                opened.complete_io(&mut socket)?;
            }
            session = Some(opened);
        }
        socket.set_nonblocking(true)?;
        let mut socket = mio::net::TcpStream::from_std(socket);
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(match session {
            Some(session) => Socket::Tls(Box::new((socket, session))),
            None => Socket::Plain(socket),
        })
    }

    /// Whether a read that does not fill the buffer has emptied the socket (epoll(7), edge-triggered).
    pub fn is_empty_after_short_read(&self) -> bool {
        matches!(self, Socket::Plain(_))
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (socket, session) = match self {
            Socket::Plain(socket) => return socket.read(buffer),
            Socket::Tls(tls) => (&mut tls.0, &mut tls.1),
        };
        loop {
            match session.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                other => return other,
            }
            if session.read_tls(socket)? == 0 {
                return Ok(0);
            }
            session.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for Socket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.write(buffer),
            Socket::Tls(tls) => {
                let size = tls.1.writer().write(buffer)?;
                self.flush()?;
                if size == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(size) }
            }
        }
    }

    /// Writes what TLS has encrypted, as far as the socket takes it now.
    fn flush(&mut self) -> io::Result<()> {
        if let Socket::Tls(tls) = self {
            while tls.1.wants_write() {
                match tls.1.write_tls(&mut tls.0) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    other => other?,
                };
            }
        }
        Ok(())
    }
}
