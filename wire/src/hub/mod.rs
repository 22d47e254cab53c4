//! State that all connections share, events on their way to Python, and commands that come back.

pub mod busy_poll;
pub mod command;
pub mod counters;
pub mod event;
pub mod inbox;
pub mod kept;
pub mod methods;
pub mod registry;
pub mod settings;
pub mod shared;
