//! The undo file of each release keeps every point exact, also if the power fails during an upgrade.
//!
//! `integration/real/release/released-undo.sh` has packed the files of a single node, with the points
//! that its release listed and the images that a client wrote. A cluster's checkers cannot know that
//! history, so these tests drive one core directly.

use std::collections::BTreeMap;
use std::process::Command;

use replicator::event::Event;
use replicator::io::{AdminCommand, ClientOp, Output, WriteData};
use replicator::memory::Buffer;
use replicator::meta::bookmark::UnixMs;
use replicator::recover::recover;
use replicator::types::*;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::driver::*;
use replicator::undo::geometry::RingId;
use replicator::undo::image::Image;
use replicator::{Replica, ReplicaConfig};

use crate::checks::undo::check_format;
use crate::model::disk::{Disk, Reading};
use crate::model::disk_queue::{DiskQueue, Flight};
use crate::model::disks::{Disks, Files};
use crate::model::memory::{SimBuffer, SimMemory};
use crate::model::undo::UndoConfig;
use crate::rng::Rng;
use crate::scenarios::shard::in_shard;
use crate::world::{MS, Options, SECOND};

const VOLUME: VolumeId = VolumeId(0);
const VOLUME_BYTES: usize = 1 << 20;
const UNDO_BYTES: u64 = 16 << 20;

/// The contents of an archive.
struct Release {
    disks: Disks,
    /// The volume at each point.
    images: BTreeMap<Seq, Vec<u8>>,
}

impl Release {
    fn unpack(commit: &str) -> Self {
        let archive = format!("{}/released/{commit}.tar.xz", env!("CARGO_MANIFEST_DIR"));
        let file = |name: &str| {
            let output = Command::new("tar")
                .args(["-xJOf", &archive, name])
                .output()
                .unwrap();
            assert!(output.status.success(), "{archive} lacks {name}");
            output.stdout
        };
        let mut disks = Disks::new(&file("meta"), &file("journal"), 1);
        disks.stores[0] = Disk::with(false, &file("db.img"));
        disks.sums = Disk::with(false, &file("sums"));
        disks.undo.disk = Disk::with(false, &file("undo.rings"));
        let (points, images) = (String::from_utf8(file("points")).unwrap(), file("images"));
        let points = points.lines().map(|line| Seq(line.parse().unwrap()));
        let images = points
            .zip(images.chunks(VOLUME_BYTES).map(Vec::from))
            .collect();
        Self { disks, images }
    }
}

/// Ends a run after its last allowed disk operation.
#[derive(Debug)]
struct PowerCut;

struct Host<'a> {
    release: &'a Release,
    disks: Disks,
    io: DiskQueue,
    rng: Rng,
    now: Time,
    packed_at: UnixMs,
    /// The volume after each new write.
    images: BTreeMap<Seq, Vec<u8>>,
    started: u64,
    completions_left: u64,
    sharing_chunks: u64,
}

impl<'a> Host<'a> {
    fn new(release: &'a Release, completions_left: u64) -> Self {
        let points = Catalogue::load(&mut Files(&release.disks)).unwrap().points;
        assert!(
            points
                .iter()
                .map(|p| &p.record.seq)
                .eq(release.images.keys())
        );
        assert!(
            RingId::ALL
                .iter()
                .all(|ring| points.iter().any(|p| p.ring == *ring))
        );
        Self {
            release,
            disks: release.disks.copy(),
            io: DiskQueue::new(),
            rng: Rng::stream(completions_left, "released"),
            now: Time(SECOND),
            packed_at: points.last().unwrap().made_at,
            images: BTreeMap::new(),
            started: 0,
            completions_left,
            sharing_chunks: 0,
        }
    }

    fn image_at(&self, seq: Seq) -> &[u8] {
        let all = self
            .release
            .images
            .range(..=seq)
            .chain(self.images.range(..=seq));
        all.map(|(_, image)| image).next_back().unwrap()
    }

    /// Checks that no point of the release is lost, and that all points are exact.
    fn check_points(&self) {
        let files = &mut Files(&self.disks);
        let points = Catalogue::load(files).unwrap().points;
        for seq in self.release.images.keys() {
            assert!(points.iter().any(|p| p.record.seq == *seq), "{seq} is lost");
        }
        let mut found = vec![0; VOLUME_BYTES];
        for point in &points {
            let mut image = Image::open(files, point, VOLUME).unwrap();
            image.read(files, 0, &mut found).unwrap();
            assert!(found == self.image_at(point.record.seq), "{point:?}");
        }
    }

    fn time_of_day(&self) -> UnixMs {
        UnixMs(self.packed_at.0 + 60_000 + self.now.0 / MS)
    }

    fn start(&mut self) -> Replica<SimMemory> {
        let options = Options {
            nodes: 1,
            ..Options::default()
        };
        let config = ReplicaConfig {
            resource: "pbx".parse().unwrap(),
            nodes: vec!["pbx-a".parse().unwrap()],
            ..options.config(0)
        };
        let [mut meta, mut journal, mut sums] =
            [&self.disks.meta, &self.disks.journal, &self.disks.sums].map(Reading);
        let recovered = recover(&mut meta, &mut journal, &mut sums, &config).unwrap();
        let last = recovered.scanned.parts.entries.last();
        let last = last.map_or(recovered.superblock.applied.id, |entry| entry.id());
        self.images.retain(|seq, _| *seq <= last.seq);
        let memory = SimMemory::new(options.shares, options.requests_max);
        let mut core = Replica::open(config, recovered, memory, self.now, [7; 32]);
        let (bytes, times) = (UNDO_BYTES, UndoTimes::keeping(super::DAY_MS));
        core.on_event(self.now, Event::TimeOfDay(self.time_of_day()));
        core.on_event(
            self.now,
            Event::Undo(self.disks.undo.open(UndoConfig { bytes, times })),
        );
        core
    }

    fn launch(&mut self, flight: Flight) {
        self.started += 1;
        self.io
            .start(self.started, flight, &mut self.disks, MS, &mut self.rng);
    }

    /// Passes an input, and runs the core until its write-back is over.
    fn run(
        &mut self,
        core: &mut Replica<SimMemory>,
        input: Event<'_, SimBuffer>,
    ) -> Result<(), PowerCut> {
        core.on_event(self.now, input);
        let end = self.now.after(15 * SECOND);
        while self.now < end {
            core.on_event(self.now, Event::TimeOfDay(self.time_of_day()));
            core.end_turn(self.now);
            while let Some(output) = core.poll() {
                match output {
                    Output::Disk { ticket, op } => {
                        let flight = Flight::new(ticket, op, &mut self.disks, 0, &mut self.rng);
                        self.launch(flight);
                    }
                    Output::AdminReply { result, .. } => result.unwrap(),
                    Output::Undo { ticket, op } => {
                        if let UndoOp::Write { buffer, .. } = &op {
                            check_format(&self.disks, buffer.bytes());
                            self.sharing_chunks +=
                                u64::from(buffer.bytes().starts_with(b"RPLUNDOC\x02"));
                        }
                        self.launch(Flight::on_undo(ticket, op, &self.disks, 0));
                    }
                    _ => {}
                }
            }
            let ids = Vec::from_iter(self.io.flights.keys().copied());
            if ids.is_empty() {
                self.now = self.now.after(50 * MS);
                continue;
            }
            self.completions_left = self.completions_left.checked_sub(1).ok_or(PowerCut)?;
            let id = self.rng.pick(&ids);
            let done = self
                .io
                .complete(id, &mut self.disks, &mut self.rng)
                .unwrap();
            let (ticket, result) = (done.ticket, done.result);
            core.on_event(self.now, Event::DiskDone { ticket, result });
        }
        Ok(())
    }

    /// Overwrites four blocks from `block` on.
    fn write(&mut self, core: &mut Replica<SimMemory>, block: usize) -> Result<(), PowerCut> {
        let (seq, at) = (Seq(core.view().admitted.0 + 1), block * BLOCK_BYTES);
        let data = seq.0.to_le_bytes().repeat(4 * BLOCK_BYTES / 8);
        let mut image = self.image_at(seq).to_vec();
        image[at..][..data.len()].copy_from_slice(&data);
        self.images.insert(seq, image);
        let op = ClientOp::Write {
            volume: VOLUME,
            offset: at as u64,
            length: u32::try_from(data.len()).unwrap(),
            data: WriteData::Borrowed(&data),
        };
        self.run(
            core,
            Event::Client {
                writer: None,
                req: ReqId(seq.0),
                op,
            },
        )
    }

    /// Starts this version, whose promotion raises the feature level, and writes.
    fn upgrade(&mut self) -> Result<(), PowerCut> {
        let (core, deadline) = (&mut self.start(), self.now.after(100 * SECOND));
        let admin = |command| Event::Admin {
            id: AdminId(1),
            command,
        };
        self.run(core, admin(AdminCommand::Promote { deadline }))?;
        self.write(core, 20)?;
        self.write(core, 22)?;
        self.write(core, 100)
    }
}

#[test]
fn the_points_of_each_release_survive_a_power_cut_at_every_operation_of_an_upgrade() {
    // These are the preview of 0.3.0 and all later releases. Earlier releases have no undo file.
    for commit in ["1ebca25f", "1c358ee0", "31148070", "0.5.0"] {
        let release = Release::unpack(commit);
        let mut whole = Host::new(&release, u64::MAX);
        whole.check_points();
        whole.upgrade().unwrap();
        whole.check_points();
        assert_eq!(
            whole.sharing_chunks, 3,
            "the rings share the data of each write"
        );
        for completions in in_shard(0..u64::MAX - whole.completions_left) {
            println!("{commit}: the power fails after {completions} operations");
            let mut host = Host::new(&release, completions);
            // Another order of completions may need fewer operations.
            let _ = host.upgrade();
            host.io.abort_all(&mut host.disks, &mut host.rng);
            host.disks
                .all_mut()
                .for_each(|disk| disk.power_cut(&mut host.rng));
            host.check_points();
            host.completions_left = u64::MAX;
            host.upgrade().unwrap();
            host.check_points();
        }
    }
}
