//! Tests the data thread with real sockets and files. The modules form one binary, so that the
//! generic reactor is compiled only once.

#![allow(clippy::unwrap_used)]

mod allocations;
mod chunks;
mod concurrent_reads;
mod data_path;
mod memory;
mod support;
