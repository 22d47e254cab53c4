//! State that all connections share, events on their way to Python, and commands that come back.

pub mod command;
pub mod counters;
pub mod driver;
pub mod event;
pub mod inbox;
pub mod methods;
pub mod registry;
pub mod settings;
pub mod shared;
pub mod spare_cpu;
