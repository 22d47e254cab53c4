//! TLS: configurations, and the checks of certificates. Sockets are not known here; see `net::secure`.

pub mod certificate;
pub mod chain;
pub mod config;
pub mod files;
pub mod pending;
pub mod reason;
pub mod restated;
pub mod revoked;
pub mod verifier;
