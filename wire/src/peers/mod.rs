//! Connections between members: links, which carry frames in one direction, and file transfers.
//!
//! Both begin as an HTTP/1.1 request to an ordinary listener, detected by its first bytes
//! ([`crate::http::frames::protocol_of`]). The path contains the protocol version, and a refusal is an HTTP
//! status with a line of text. A link is upgraded to frames ([`frame`]). A file is the body of a POST that
//! waits for "100 Continue". While a file waits for a reply, "102 Processing" serves as a keep-alive.
//!
//! The connecting side is [`links`], [`outgoing`], [`flow`] and [`send`]; the accepting side is [`incoming`]
//! and [`receive`].

mod batch;
mod error;
mod flow;
mod frame;
pub mod handshake;
pub mod incoming;
pub mod links;
pub mod outgoing;
pub mod queue;
mod receive;
pub mod send;
pub mod table;
mod wait;
