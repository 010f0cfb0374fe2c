//! The protocol between nodes: one fixed-size hello in each direction, then frames.

pub mod frame;
pub mod hello;
pub mod numbers;
