//! The calls of invited hosts after a restart of their member, all at the same moment.
//!
//! The hosts of `make bench PARTS=fleet` run the agent's code, which takes more CPU time than the member does for them.
//! These take little, so the time is mostly that of the member.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::driver::resolve;
use crate::http1::complete;
use crate::options::Options;
use crate::report::Report;
use crate::socket::tls_config;

/// An agent follows its keys and its assignment.
const WATCHES: usize = 2;
const EXPIRED_TOKEN: &str = "aaaaaaaaaaaaaaaa.1";
const STACK_BYTES: usize = 256 << 10;

type Connection = StreamOwned<ClientConnection, TcpStream>;

struct Member {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    limit: Duration,
    /// `--prefix` in base64.
    key: String,
}

/// Lets each host of `--logins` come back, in a thread of its own.
pub fn run(options: &Options) -> Result<Report, String> {
    let (Some(ca), Some(path)) = (&options.ca, &options.logins) else {
        return Err("hosts: expected --ca and --logins".into());
    };
    let text = std::fs::read_to_string(path).map_err(|error| format!("--logins {path}: {error}"))?;
    let mut tls = Arc::unwrap_or_clone(tls_config(ca)?);
    tls.alpn_protocols.clear();
    tls.resumption = Resumption::disabled(); // Hosts share no sessions.
    let (address, key) = (resolve(&options.address)?, STANDARD.encode(&options.prefix));
    let member = Member { address, tls: Arc::new(tls), limit: options.limit, key };
    let start = Barrier::new(text.lines().count() + 1);
    thread::scope(|scope| {
        let spawn = |login| {
            let (member, start) = (&member, &start);
            let host = move || {
                start.wait();
                let begun = Instant::now();
                member.come_back(login).map(|connections| (begun.elapsed(), connections))
            };
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, host).expect("a new thread")
        };
        let hosts: Vec<_> = text.lines().map(spawn).collect();
        let mut report = Report::new("hosts");
        start.wait();
        // The connections stay open until all are back.
        let results: Vec<_> = hosts.into_iter().map(|host| host.join().expect("a panic aborts")).collect();
        report.stop();
        for result in &results {
            match result {
                Ok((latency, _)) => report.done(*latency),
                Err(error) => report.fault(error),
            }
        }
        Ok(report)
    })
}

impl Member {
    /// Has the watches refused, logs in, opens them again, reads a key, and renews a lease.
    ///
    /// `login` is the body of an Authenticate call. Returns the connections that a host keeps.
    fn come_back(&self, login: &str) -> Result<Vec<Connection>, String> {
        let read = format!(r#"{{"key":"{}"}}"#, self.key);
        let watch = format!(r#"{{"create_request":{read}}}"#);
        for _ in 0..WATCHES {
            call(&mut self.connect()?, "watch", EXPIRED_TOKEN, &watch, "invalid auth token")?;
        }
        let mut calls = self.connect()?;
        let rest = call(&mut calls, "auth/authenticate", "", login, r#""token":""#)?;
        let token = rest.split('"').next().unwrap_or_default();
        let mut kept = Vec::new();
        for _ in 0..WATCHES {
            let mut stream = self.connect()?;
            call(&mut stream, "watch", token, &watch, r#""created":true}"#)?;
            kept.push(stream);
        }
        call(&mut calls, "kv/range", token, &read, r#""kvs":"#)?;
        call(&mut calls, "lease/keepalive", token, r#"{"ID":"1"}"#, r#""result":"#)?;
        kept.push(calls);
        Ok(kept)
    }

    fn connect(&self) -> Result<Connection, String> {
        let failed = |error: &dyn std::fmt::Display| format!("cannot connect to {}: {error}", self.address);
        let socket = TcpStream::connect_timeout(&self.address, self.limit).map_err(|error| failed(&error))?;
        socket
            .set_nodelay(true)
            .and(socket.set_read_timeout(Some(self.limit)))
            .map_err(|error| failed(&error))?;
        let name = ServerName::IpAddress(self.address.ip().into());
        let session = ClientConnection::new(Arc::clone(&self.tls), name).map_err(|error| failed(&error))?;
        Ok(StreamOwned::new(session, socket))
    }
}

/// Makes a call whose answer must contain `expected`, and returns what follows that.
fn call(
    stream: &mut Connection,
    path: &str,
    token: &str,
    body: &str,
    expected: &str,
) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{path}: {error}");
    let login = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let size = body.len();
    let request =
        format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\n{login}Content-Length: {size}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).map_err(failed)?;
    let (mut received, mut buffer) = (Vec::new(), [0; 1024]);
    while complete(&received)?.is_none() {
        match stream.read(&mut buffer).map_err(failed)? {
            0 => return Err(format!("{path}: the server closed the connection")),
            size => received.extend_from_slice(&buffer[..size]),
        }
    }
    let answer = String::from_utf8_lossy(&received);
    let rest = answer.split_once(expected).map(|(_, rest)| rest.to_owned());
    rest.ok_or_else(|| format!("{path}: expected {expected} in {answer}"))
}
