//! Closed loops of requests over HTTP/1.1: each client has a connection of its own.

use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use crate::driver::resolve;
use crate::options::Options;
use crate::report::Report;
use crate::socket::Socket;

const READ_BYTES: usize = 64 * 1024;
const CREATED: &[u8] = b"\"created\":true";

struct Client {
    socket: Socket,
    received: Vec<u8>,
    started: Instant,
    asked: u64,
}

/// `request` gets the number of the request among all and on its connection; appending nothing ends the client.
pub fn run(
    options: &Options,
    name: &'static str,
    mut request: impl FnMut(u64, u64, &mut Vec<u8>),
) -> Result<Report, String> {
    let address = resolve(&options.address)?;
    let mut poll = Poll::new().map_err(|error| error.to_string())?;
    let mut clients = Vec::with_capacity(options.clients);
    for number in 0..options.clients {
        let socket = Socket::connect(address, None, poll.registry(), Token(number))
            .map_err(|error| format!("cannot connect to {address}: {error}"))?;
        clients.push(Client { socket, received: Vec::new(), started: Instant::now(), asked: 0 });
    }
    let mut report = Report::new(name);
    let deadline = Instant::now() + options.limit;
    let (mut next, mut open, mut text) = (0, 0, Vec::new());
    let mut ask = |client: &mut Client| -> Result<bool, String> {
        if next == options.total || Instant::now() >= deadline {
            return Ok(false);
        }
        text.clear();
        request(next, client.asked, &mut text);
        if text.is_empty() {
            return Ok(false);
        }
        next += 1;
        client.asked += 1;
        client.started = Instant::now();
        // A connection has one short request under way, so its socket takes all of it.
        client.socket.write_all(&text).map_err(|error| format!("cannot write to the server: {error}"))?;
        Ok(true)
    };
    for client in &mut clients {
        open += usize::from(ask(client)?);
    }
    let mut events = Events::with_capacity(1024);
    let mut buffer = vec![0; READ_BYTES];
    while open > 0 {
        match poll.poll(&mut events, Some(options.limit.min(Duration::from_secs(120)))) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other.map_err(|error| error.to_string())?,
        }
        if events.is_empty() {
            return Err("nothing has arrived".into());
        }
        for event in events.iter().filter(|event| event.is_readable()) {
            let client = &mut clients[event.token().0];
            loop {
                match client.socket.read(&mut buffer) {
                    Ok(0) => return Err("the server closed a connection".into()),
                    Ok(size) => {
                        client.received.extend_from_slice(&buffer[..size]);
                        if size < buffer.len() && client.socket.is_empty_after_short_read() {
                            break;
                        }
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(format!("cannot read from the server: {error}")),
                }
            }
            let Some(status) = complete(&client.received)? else { continue };
            client.received.clear();
            if status < 300 {
                report.done(client.started.elapsed());
            } else {
                report.fault(&format!("status {status}"));
            }
            open -= usize::from(!ask(client)?);
        }
    }
    report.stop();
    Ok(report)
}

/// The status of an answer that has arrived completely.
pub fn complete(received: &[u8]) -> Result<Option<u16>, String> {
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut answer = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = answer.parse(received).map_err(|error| error.to_string())?
    else {
        return Ok(None);
    };
    let length = answer.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let size = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    let body = &received[head_bytes..];
    // Without a length it comes in chunks. A watch has no last one, and counts once it is created.
    let is_created = || body.len() < 1024 && body.windows(CREATED.len()).any(|part| part == CREATED);
    let is_whole =
        size.map_or_else(|| body.ends_with(b"\r\n0\r\n\r\n") || is_created(), |size| body.len() >= size);
    Ok(answer.code.filter(|_| is_whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_complete_with_its_body() {
        let answer = b"HTTP/1.1 201 Created\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(complete(answer), Ok(Some(201)));
        assert_eq!(complete(&answer[..answer.len() - 1]), Ok(None));
        assert_eq!(complete(&answer[..30]), Ok(None));
        assert_eq!(complete(b"HTTP/1.1 200 OK\r\n\r\n1\r\na\r\n"), Ok(None));
        assert_eq!(complete(b"HTTP/1.1 200 OK\r\n\r\n1\r\na\r\n0\r\n\r\n"), Ok(Some(200)));
    }
}
