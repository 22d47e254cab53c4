//! The address of a listener or of a peer, parsed from a URL.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::net::lookup_host;

/// A URL to listen on or to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub address: Address,
    pub is_tls: bool,
}

/// An address to listen on or to connect to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Address {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

impl Address {
    /// The IP addresses of the host, with the port; none for a Unix socket.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let Address::Tcp { host, port } = self else { return Ok(Vec::new()) };
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        Ok(lookup_host((bare, *port)).await?.collect())
    }
}

impl Endpoint {
    /// Parses "http://host:port", "unix:///path" or "unix://path"; with TLS, "https" and "unixs".
    pub fn parse(url: &str) -> Result<Self, String> {
        let expected = || format!("{url:?}: expected http(s)://host:port, unix(s):///path or unix(s)://path");
        let (scheme, rest) = url.split_once("://").ok_or_else(expected)?;
        let scheme = &*scheme.to_ascii_lowercase();
        let address = match scheme {
            "unix" | "unixs" if rest.is_empty() => {
                return Err(format!("{url:?}: a path was expected after {scheme}://"));
            }
            "unix" | "unixs" => Address::Unix(PathBuf::from(rest)),
            "http" | "https" => tcp(rest).ok_or_else(expected)?,
            _ => return Err(expected()),
        };
        Ok(Endpoint { address, is_tls: scheme.ends_with('s') })
    }

    /// The URL of the bound address.
    pub fn url(&self) -> String {
        let s = if self.is_tls { "s" } else { "" };
        match &self.address {
            Address::Tcp { host, port } => format!("http{s}://{host}:{port}"),
            Address::Unix(path) => format!("unix{s}://{}", path.display()),
        }
    }

    /// The value of a request's `host` header.
    pub fn authority(&self) -> String {
        match &self.address {
            Address::Tcp { host, port } => format!("{host}:{port}"),
            Address::Unix(_) => "localhost".to_owned(),
        }
    }
}

/// Parses "host:port".
fn tcp(rest: &str) -> Option<Address> {
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = rest.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || host.contains('/') || (host.contains(':') && !bracketed) {
        return None;
    }
    Some(Address::Tcp { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls() {
        let tcp = |host: &str, port| Address::Tcp { host: host.to_owned(), port };
        for (url, address, is_tls) in [
            ("http://127.0.0.1:2379", tcp("127.0.0.1", 2379), false),
            ("https://[::1]:80", tcp("[::1]", 80), true),
            ("unix:///run/a.sock", Address::Unix("/run/a.sock".into()), false),
            ("unixs://a.sock", Address::Unix("a.sock".into()), true),
        ] {
            let endpoint = Endpoint { address, is_tls };
            assert_eq!((endpoint.url().as_str(), Endpoint::parse(url)), (url, Ok(endpoint)));
        }
        assert_eq!(Endpoint::parse("HTTPS://a:1").unwrap().url(), "https://a:1");
        assert_eq!(Endpoint::parse("http://localhost:0/").unwrap().address, tcp("localhost", 0));
    }

    #[test]
    fn malformed_urls_are_named() {
        for url in
            ["", "127.0.0.1:80", "http://a", "http://:80", "http://a:b", "http://::1:80", "http://a/b:80"]
        {
            assert!(Endpoint::parse(url).unwrap_err().contains("expected http(s)://host:port"), "{url}");
        }
        assert!(Endpoint::parse("unix://").is_err());
    }
}
