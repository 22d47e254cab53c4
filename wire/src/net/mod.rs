//! Sockets: listening, reading and writing, and limits on what a client may make the server hold.

pub mod address;
pub mod limits;
pub mod listener;
pub mod pipe;
pub mod quota;
pub mod secure;
pub mod socket;
pub mod source;
