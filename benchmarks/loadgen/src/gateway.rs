//! Requests of the JSON gateway, as the agent and the library send them.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::http1::run;
use crate::options::Options;
use crate::report::Report;
use crate::unary::{ordered, value, write_key};

fn post(out: &mut Vec<u8>, options: &Options, path: &str, body: &str) {
    let (host, size) = (&options.address, body.len());
    // Writing to memory cannot fail.
    let _ = write!(out, "POST /v3/{path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {size}\r\n\r\n{body}");
}

fn key(options: &Options, number: u64) -> String {
    let mut key = Vec::new();
    write_key(&mut key, options, number);
    STANDARD.encode(key)
}

/// The first `--keys` keys.
fn range_body(options: &Options) -> String {
    format!(r#"{{"key":"{}","range_end":"{}"}}"#, key(options, 0), key(options, options.keys))
}

/// Puts of distinct keys.
pub fn put(options: &Options) -> Result<Report, String> {
    let value = STANDARD.encode(value(options.value_size));
    run(options, "gateway-put", |number, _, out| {
        let key = key(options, ordered(number, options.total, options.random));
        post(out, options, "kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#));
    })
}

/// Reads of one range.
pub fn range(options: &Options) -> Result<Report, String> {
    let body = range_body(options);
    run(options, "gateway-range", |_, _, out| post(out, options, "kv/range", &body))
}

/// Each client lists the range once, and then watches it.
pub fn agents(options: &Options) -> Result<Report, String> {
    let body = range_body(options);
    let watch = format!(r#"{{"create_request":{body}}}"#);
    run(options, "agents", |_, asked, out| match asked {
        0 => post(out, options, "kv/range", &body),
        1 => post(out, options, "watch", &watch),
        _ => {}
    })
}
