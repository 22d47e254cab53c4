//! Requests of the v2 API.

use crate::http1::run;
use crate::options::Options;
use crate::report::Report;
use crate::unary::{ordered, value, write_key};

/// Puts of distinct keys in one directory.
pub fn set(options: &Options) -> Result<Report, String> {
    let letters = value(options.value_size).iter().map(|byte| b'a' + byte % 26).collect::<Vec<u8>>();
    let form = [b"value=".as_slice(), &letters].concat();
    let tail = [
        format!(
            " HTTP/1.1\r\nHost: {}\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Content-Length: {}\r\n\r\n",
            options.address,
            form.len()
        )
        .as_bytes(),
        &form,
    ]
    .concat();
    run(options, "v2-set", |number, _, out| {
        out.extend_from_slice(b"PUT /v2/keys/bench/");
        write_key(out, options, ordered(number, options.total, options.random));
        out.extend_from_slice(&tail);
    })
}

/// Reads of single keys that `set` has written.
pub fn get(options: &Options) -> Result<Report, String> {
    let tail = format!(" HTTP/1.1\r\nHost: {}\r\n\r\n", options.address);
    run(options, "v2-get", |number, _, out| {
        out.extend_from_slice(b"GET /v2/keys/bench/");
        write_key(out, options, ordered(number % options.keys, options.keys, options.random));
        out.extend_from_slice(tail.as_bytes());
    })
}
