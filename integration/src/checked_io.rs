//! Single reads and writes that go through the oracle, for tests that choose each request.
//!
//! [`tools::demo::oracle`] is the one model of which bytes a volume must hold. Streams use it too,
//! so a test can mix both kinds of I/O and end with [`Scene::verify`].

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use repl_cluster::nbd_client::Client;
use tools::demo::oracle::{Content, Stamp};
use tools::demo::workload::Volume;

use crate::Scene;

/// The stream id in the stamps of single writes. The ids of real streams start at 1.
const STREAM: u32 = 0;

impl Scene {
    /// Writes new, unique bytes to `range` of a volume, and records the write in the oracle.
    pub fn write(&self, client: &mut Client, volume: &str, range: Range<u64>, fua: bool) {
        let offset = range.start;
        self.write_with(volume, range, |data| {
            client.write_at(offset, data, fua).expect("written");
        });
    }

    /// Like [`Self::write`], for any kind of client. `send` must return only after the server has
    /// acknowledged the bytes.
    pub fn write_with(&self, volume: &str, range: Range<u64>, send: impl FnOnce(&[u8])) {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        let stamp = Stamp {
            stream: STREAM,
            counter: COUNTER.fetch_add(1, Ordering::Relaxed),
        };
        let mut data = vec![0; (range.end - range.start) as usize];
        stamp.fill(range.start, &mut data);
        self.record(volume, range, Content::Written(stamp), || send(&data));
    }

    /// Records a trim or a zeroing of `range`. `send` must return only after the server has
    /// acknowledged it.
    pub fn zero_with(&self, volume: &str, range: Range<u64>, send: impl FnOnce()) {
        self.record(volume, range, Content::Zeroes, send);
    }

    /// Reads `range` of a volume, and panics unless the oracle accepts the bytes.
    #[track_caller]
    pub fn verify_range(&self, client: &mut Client, volume: &str, range: Range<u64>) {
        let mut data = vec![0; (range.end - range.start) as usize];
        client.read_at(range.start, &mut data).expect("read");
        self.assert_data(volume, range.start, &data);
    }

    /// Panics unless the oracle accepts `data` at `offset` of a volume. No write to that range may
    /// be in flight.
    #[track_caller]
    pub fn assert_data(&self, volume: &str, offset: u64, data: &[u8]) {
        let losses = self.volume(volume).oracle().settle(offset, data);
        assert!(losses.is_empty(), "{volume}: {}", losses[0]);
    }

    fn record(&self, volume: &str, range: Range<u64>, content: Content, send: impl FnOnce()) {
        let volume = self.volume(volume);
        let id = volume.oracle().begin(range.clone(), content);
        send();
        volume.oracle().acknowledge(range, id);
    }

    fn volume(&self, name: &str) -> &Volume {
        let found = self.volumes.iter().find(|volume| volume.name == name);
        found.unwrap_or_else(|| panic!("the scene has no volume {name}"))
    }
}
