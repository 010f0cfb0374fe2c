//! The fuzz targets for the project's parsers, and the invariants that must hold for any input.
//!
//! Each module implements the target of the same name. Its `check` runs one input. Its `seeds`
//! returns the initial corpus, made with the project's encoders. A fuzzer cannot guess checksums,
//! so `check` corrects them before it calls the parser.

pub mod admin;
pub mod batch;
pub mod config;
pub mod disks;
pub mod frame;
pub mod handshake;
pub mod hello;
pub mod options;
pub mod replies;
pub mod requests;
pub mod sums;
pub mod superblock;
pub mod undo;

use std::path::Path;

use replicator::meta::config::{ClusterConfig, Name, Standing};
use replicator::meta::fences::FenceMark;
use replicator::meta::volumes::{VolumeRecord, Volumes};
use replicator::meta::write_leases::WriteLeases;
use replicator::types::{BLOCK_BYTES, HistoryId, Incarnation, VolumeId};

/// Defines the fuzz target for a module.
#[macro_export]
macro_rules! target {
    ($module:ident) => {
        libfuzzer_sys::fuzz_target!(
            init: $crate::write_seeds($crate::$module::seeds),
            |bytes: &[u8]| $crate::$module::check(bytes)
        );
    };
}

/// If `SEEDS=DIR` is set, writes the target's seeds to that directory and exits.
pub fn write_seeds(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(dir) = std::env::var_os("SEEDS") else {
        return;
    };
    for (seed, number) in seeds().iter().zip(0..) {
        let file = Path::new(&dir).join(format!("seed-{number:02}"));
        std::fs::write(file, seed).expect("SEEDS is a directory");
    }
    std::process::exit(0);
}

/// Splits an input into pieces. Each piece has a 16-bit length prefix.
pub fn pieces(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (bytes, tail) = rest.split_first_chunk()?;
        let bytes = usize::from(u16::from_le_bytes(*bytes)).min(tail.len());
        let (piece, tail) = tail.split_at(bytes);
        rest = tail;
        Some(piece)
    })
}

/// Builds an input from pieces. This is the inverse of [`pieces`].
pub fn joined(pieces: &[&[u8]]) -> Vec<u8> {
    let mut input = Vec::new();
    for piece in pieces {
        let bytes = u16::try_from(piece.len()).expect("a piece is short");
        input.extend(bytes.to_le_bytes());
        input.extend_from_slice(piece);
    }
    input
}

/// Returns a block that starts with `bytes` and is padded with zeroes.
pub fn block(bytes: &[u8]) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    let used = bytes.len().min(BLOCK_BYTES);
    block[..used].copy_from_slice(&bytes[..used]);
    block
}

/// Strips the trailing zeroes from a block. This is the inverse of [`block`].
pub fn without_zeroes(block: &[u8]) -> &[u8] {
    let used = block.iter().rposition(|&byte| byte != 0);
    &block[..used.map_or(0, |last| last + 1)]
}

/// Stores the CRC of `bytes` at offset `at`. The checksum field counts as zeroes in the CRC.
pub fn seal(bytes: &mut [u8], at: usize) {
    bytes[at..at + 4].fill(0);
    let checksum = crc32fast::hash(bytes);
    bytes[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Checks that a message for users is a single line without control characters.
pub fn assert_readable(text: &str) {
    assert!(!text.contains(char::is_control), "{text:?}");
}

fn name(text: &str) -> Name {
    Name::from(text).expect("a short name")
}

/// Returns the membership of a two-node resource.
fn membership() -> ClusterConfig {
    let node = |text, incarnation| Standing::full(name(text), Incarnation(incarnation), true);
    ClusterConfig {
        version: 1,
        level: 0,
        nodes: [node("a", 1), node("b", 2)].into_iter().collect(),
    }
}

/// Returns the volumes of that resource.
fn volumes() -> Volumes {
    let volume = |text, blocks: u64| VolumeRecord {
        name: name(text),
        bytes: blocks * BLOCK_BYTES as u64,
    };
    [volume("db", 1000), volume("log", 20)]
        .into_iter()
        .collect()
}

/// Returns a table in which the node "a" has the write lease of the first volume.
fn write_leases() -> WriteLeases {
    let mut leases = WriteLeases::default();
    leases.grant(VolumeId(0), HistoryId(1), ("a", FenceMark::default()), 7);
    leases
}
