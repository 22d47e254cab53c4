//! Sockets, HTTP/1.1 and HTTP/2 on one port, and gRPC framing, for a server whose requests are answered in Python.
//!
//! The crate knows nothing of etcd: it has none of its messages, and interprets no key. Requests leave it in batches through
//! [`hub::inbox::Inbox`], answers enter it in batches through [`hub::registry::Registry`]. Its threads never take the
//! Python interpreter lock: Rust events become Python objects inside `Wire.poll`, under the lock its caller holds.
//! The module `python` is the only one that knows Python; unit tests are compiled without it, so that they need no
//! interpreter to link with, and what only it uses looks dead to them.

#![cfg_attr(test, allow(dead_code))]

mod http;
mod hub;
mod json;
mod net;
mod peers;
#[cfg(not(test))]
mod python;
mod tls;

/// Each request allocates in one thread what another one frees, which is slow with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
