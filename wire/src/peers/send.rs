//! Sends a file to another member, from the disk to the socket without passing through Python.
//!
//! A blocking thread reads the file, a few chunks ahead of the socket. The peer's responses are read at the
//! same time: "100 Continue" starts the body, "102 Processing" is a keep-alive, any other response is final.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use super::error::PeerError;
use super::handshake::{self, FILE_PATH, LINGER};
use super::wait::{Either, race};
use crate::hub::event::{Event, Headers};
use crate::hub::shared::SharedRef;
use crate::net::address::Endpoint;
use crate::net::secure;
use crate::net::socket::Socket;

/// Bytes read from the disk and written to the socket at once.
pub const CHUNK_BYTES: usize = 262_144;
/// Limit of chunks buffered between disk and socket.
pub const CHUNKS_AHEAD: usize = 4;

/// A file and its destination.
pub struct Transfer {
    pub urls: Vec<(Arc<str>, Endpoint)>,
    pub path: PathBuf,
    pub headers: Headers,
}

/// Starts sending a file; false if a file with this ID is being sent.
pub fn start(shared: &SharedRef, runtime: &Handle, id: u64, transfer: Transfer) -> bool {
    if !shared.peers.add_file(id) {
        return false;
    }
    let shared = Arc::clone(shared);
    runtime.spawn(async move {
        let PeerError { text: error, status } = deliver(&shared, &transfer).await.err().unwrap_or_default();
        // The ID must be free before Python receives the event.
        shared.peers.remove_file(id);
        shared.inbox.push_all(&mut vec![Event::FileSent { id, error, status }]);
    });
    true
}

async fn deliver(shared: &SharedRef, transfer: &Transfer) -> Result<(), PeerError> {
    let unreadable = |error| format!("cannot read {}: {error}", transfer.path.display());
    let path = transfer.path.clone();
    let opening = tokio::task::spawn_blocking(move || open(&path));
    let (file, size) = opening.await.unwrap_or_else(|error| Err(error.into())).map_err(unreadable)?;
    let timeout = shared.settings.link_timeout;
    let mut failure = String::new();
    for (url, endpoint) in &transfer.urls {
        // The first source is that of the link to this peer, so the peer accepts it.
        for source in shared.sources.toward(&endpoint.address).await {
            let connecting = tokio::time::timeout(timeout, secure::connect(shared, endpoint, source)).await;
            match connecting.unwrap_or_else(|_| Err("timed out".to_owned())) {
                Ok(socket) => return exchange(transfer, socket, url, endpoint, file, size, timeout).await,
                Err(error) => failure = format!("cannot connect to {url}: {error}"),
            }
        }
    }
    Err(failure.into())
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    Ok((file, metadata.len()))
}

/// When the peer last sent or accepted data.
struct PeerActivity(Mutex<Instant>);

impl PeerActivity {
    fn record(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Returns once nothing was recorded for `timeout`.
    async fn idle_for(&self, timeout: Duration) {
        loop {
            let end = *self.0.lock().unwrap_or_else(PoisonError::into_inner) + timeout;
            if end <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(end.into()).await;
        }
    }
}

/// Why a body was not written.
enum Failure {
    File(String),
    Connection(String),
}

async fn exchange(
    transfer: &Transfer,
    socket: Socket,
    url: &str,
    endpoint: &Endpoint,
    file: File,
    size: u64,
    timeout: Duration,
) -> Result<(), PeerError> {
    let activity = PeerActivity(Mutex::new(Instant::now()));
    let (mut reader, mut writer) = tokio::io::split(socket);
    let (allow_body, mut may_send) = watch::channel(false);
    let answer = async {
        let mut buffer = BytesMut::with_capacity(4096);
        loop {
            let response = handshake::read_response(&mut reader, &mut buffer)
                .await
                .map_err(|error| format!("the connection to {url} was lost: {error}"))?;
            activity.record();
            match response.status {
                100 => {
                    allow_body.send_replace(true);
                }
                102 => {}
                200..300 => return Ok(()),
                status => {
                    let text = handshake::read_text(&mut reader, &mut buffer, &response).await;
                    return Err(PeerError::refused(url, status, &text));
                }
            }
        }
    };
    let body = async {
        let fixed = format!("expect: 100-continue\r\nconnection: close\r\ncontent-length: {size}\r\n");
        let request = handshake::request("POST", FILE_PATH, &endpoint.authority(), &fixed, &transfer.headers);
        let lost = |error| Failure::Connection(format!("the connection to {url} was lost: {error}"));
        let unreadable = |error| Failure::File(format!("cannot read {}: {error}", transfer.path.display()));
        writer.write_all(request.as_bytes()).await.map_err(lost)?;
        // An error means that the response task has ended, which reports the reason.
        let _ = may_send.wait_for(|may_send| *may_send).await;
        let mut chunks = read_ahead(file, size);
        while let Some(chunk) = chunks.recv().await {
            let mut chunk = chunk.map_err(unreadable)?;
            while !chunk.is_empty() {
                writer.write_buf(&mut chunk).await.map_err(lost)?;
                activity.record();
            }
        }
        // The body is sent; only the response is outstanding.
        std::future::pending::<Result<Infallible, Failure>>().await
    };
    let mut answer = std::pin::pin!(answer);
    let exchange = async {
        match race(answer.as_mut(), body).await {
            Either::First(answered) => answered,
            Either::Second(Err(Failure::Connection(text))) => {
                // A peer that refused the file midway may have sent the reason before it closed.
                match tokio::time::timeout(LINGER, answer).await {
                    Ok(Err(refused)) if refused.status.is_some() => Err(refused),
                    _ => Err(text.into()),
                }
            }
            Either::Second(Err(Failure::File(text))) => Err(text.into()),
        }
    };
    match race(exchange, activity.idle_for(timeout)).await {
        Either::First(result) => result,
        Either::Second(()) => Err(format!("{url} has been silent for {timeout:?}").into()),
    }
}

/// Reads the first `size` bytes of the file in a blocking thread, until the receiver is dropped.
fn read_ahead(file: File, size: u64) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        let mut file = file.take(size);
        let mut left = size;
        while left > 0 {
            let mut chunk = vec![0; CHUNK_BYTES.min(left as usize)];
            let read = file.read_exact(&mut chunk).map(|()| Bytes::from(chunk)).map_err(|error| match error
                .kind()
            {
                io::ErrorKind::UnexpectedEof => io::Error::other("it was truncated"),
                _ => error,
            });
            left -= CHUNK_BYTES.min(left as usize) as u64;
            let failed = read.is_err();
            if sender.blocking_send(read).is_err() || failed {
                return;
            }
        }
    });
    receiver
}
