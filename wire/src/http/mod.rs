//! HTTP/1.1, HTTP/2 and gRPC, from the bytes of a connection to events and back.

pub mod authority;
pub mod frames;
pub mod grpc;
pub mod h2_streams;
pub mod head;
pub mod header_blocks;
pub mod http1;
pub mod http2;
pub mod stream;
pub mod websocket;
