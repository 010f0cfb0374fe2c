//! Keeps the copies of the data equal: rules C2 to C6. No mechanism here uses another one.

pub(super) mod block_server;
pub(super) mod invalidate;
pub(super) mod read_repair;
pub(super) mod resync;
pub(super) mod verify;

// A peer's repairs and its resync together must never exceed the block server's limit.
const _: () = assert!(read_repair::REPAIRS_MAX + resync::REQUESTS_MAX < block_server::QUERIES_MAX);
