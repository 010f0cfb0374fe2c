//! Two hosts on disks with a cloud's limits, and a witness. All time-outs are the defaults.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use benches::cloud_disk::{CloudDisk, Traffic};
use benches::error::{BenchError, io_error};
use benches::growth::Cost;
use integration::past::{Replctl, Scratch, age, fill_points};
use repl_cluster::nbd_client::Uri;
use tempfile::TempDir;
use tools::cluster::{Cluster, Programs, Spec};
use tools::demo::scratch_dir;

pub(crate) const VOLUME: &str = "data";
/// The timeout of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(900);

/// The change of each job: 16 MiB, in a database's pages all over the volume.
const PIECES: u64 = 1024;
const PIECE_BYTES: u64 = 16 << 10;
pub(crate) const CHANGE_BYTES: u64 = PIECES * PIECE_BYTES;

/// The disks are quiet once they move less than this in a second.
const QUIET_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) volume_bytes: u64,
    /// The size of the journal, and of the undo file.
    pub(crate) journal_bytes: u64,
    pub(crate) is_aged: bool,
}

/// The fields are dropped in their order, so the nodes end before their disks.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    pub(crate) shape: Shape,
    /// The Primary, which is node 0 or 1.
    pub(crate) primary: usize,
    /// The connections that have written so far. Each writes other data.
    writers: u64,
    disks: Vec<CloudDisk>,
    _dir: TempDir,
}

impl Site {
    pub(crate) fn start(
        programs: Programs,
        shape: Shape,
        interrupted: &Arc<AtomicBool>,
    ) -> Result<Self, BenchError> {
        let dir = scratch_dir(None)?;
        let spec = Spec {
            witnesses: vec!["pbx-c".to_owned()],
            volumes: vec![(VOLUME.to_owned(), shape.volume_bytes)],
            journal_bytes: shape.journal_bytes,
            disk_timeout_ms: None,
            more: format!("\n[undo]\nsize = {}\n", shape.journal_bytes),
            ..Spec::default()
        };
        let cluster = Cluster::new(dir.path(), programs, spec, Arc::clone(interrupted))?;
        // The size that the manual recommends, with room for any resync.
        let bytes = shape.volume_bytes / 10 * 22 + 4 * shape.journal_bytes;
        let mount = |node| {
            let image = dir.path().join(format!("{}.disk", cluster.name(node)));
            CloudDisk::mount(
                &image,
                bytes.next_multiple_of(1 << 20),
                cluster.data_dir(node),
            )
        };
        let disks = vec![mount(0)?, mount(1)?];
        let mut site = Self {
            cluster,
            shape,
            primary: 0,
            writers: 0,
            disks,
            _dir: dir,
        };
        site.fill().inspect_err(|_| eprint!("{}", site.logs()))?;
        Ok(site)
    }

    fn fill(&mut self) -> Result<(), BenchError> {
        self.set_limited(false)?;
        self.cluster.create_and_start()?;
        self.serve_on(0)?;
        self.await_standby()?;
        if self.shape.is_aged {
            age(&Replctl::of(&self.cluster, 0), self.scratch()?)?;
        }
        // Each later change replaces data, on a new cluster too.
        self.change()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.cluster.dir()
    }

    pub(crate) fn logs(&self) -> String {
        self.cluster.logs()
    }

    pub(crate) fn standby(&self) -> usize {
        1 - self.primary
    }

    /// Runs a verb on the Primary.
    pub(crate) fn ctl(&self, verb: &[&str]) -> Result<(), BenchError> {
        let finished = self.cluster.ctl(self.primary, verb, TIMEOUT)?;
        if finished.code == 0 {
            return Ok(());
        }
        Err(BenchError::Program {
            program: format!("replctl {}", verb.join(" ")),
            message: finished.message(),
        })
    }

    fn scratch(&mut self) -> Result<Scratch, BenchError> {
        let uri = Uri::unix(VOLUME, self.cluster.nbd_socket(self.primary));
        self.writers += 1;
        Ok(Scratch::export(&uri)?.with_seed(self.writers))
    }

    /// Gives a stopped node of an aged cluster all the undo points that it can hold.
    pub(crate) fn fill_points(&self, node: usize) -> Result<(), BenchError> {
        let path = self.cluster.data_dir(node).join("undo.rings");
        if self.shape.is_aged {
            fill_points(&path).map_err(|source| io_error("add points to", &path, source))?;
        }
        Ok(())
    }

    /// Writes new data to the blocks of the change.
    pub(crate) fn change(&mut self) -> Result<(), BenchError> {
        Ok(self.scratch()?.overwrite(PIECES, PIECE_BYTES)?)
    }

    /// Promotes a node, and returns once it has acknowledged a write.
    pub(crate) fn serve_on(&mut self, node: usize) -> Result<(), BenchError> {
        self.cluster.promote(node, TIMEOUT)?;
        self.primary = node;
        self.write_once()
    }

    pub(crate) fn write_once(&mut self) -> Result<(), BenchError> {
        Ok(self.scratch()?.overwrite(1, 4096)?)
    }

    /// Waits until the standby has all data, and counts again.
    pub(crate) fn await_standby(&mut self) -> Result<(), BenchError> {
        let name = self.cluster.name(self.standby()).to_owned();
        let what = "the standby is up to date";
        self.cluster.wait_status(self.primary, what, TIMEOUT, |s| {
            s.peer(&name).is_some_and(|peer| {
                peer.up_to_date() && peer.membership.as_deref() == Some("member")
            })
        })?;
        Ok(())
    }

    /// Waits until the running hosts have written everything back, and their disks are quiet.
    pub(crate) fn settle(&mut self) -> Result<(), BenchError> {
        let goal = self.cluster.status(self.primary)?.seq.committed;
        for node in 0..self.disks.len() {
            if self.cluster.pid(node).is_some() {
                let what = "the stores have all records";
                self.cluster
                    .wait_status(node, what, TIMEOUT, |s| s.seq.applied >= goal)?;
            }
        }
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            let before = self.traffic()?;
            std::thread::sleep(Duration::from_secs(1));
            let moved = self.traffic()? - before;
            if moved.read_bytes + moved.written_bytes < QUIET_BYTES {
                return Ok(());
            }
        }
        Err(BenchError::Unusable("the disks stay busy".to_owned()))
    }

    fn traffic(&self) -> Result<Traffic, BenchError> {
        let mut disks = self.disks.iter();
        disks.try_fold(Traffic::default(), |sum, disk| Ok(sum + disk.traffic()?))
    }

    fn set_limited(&self, is_limited: bool) -> Result<(), BenchError> {
        let mut disks = self.disks.iter();
        disks.try_for_each(|disk| disk.set_limited(is_limited))
    }

    /// Runs `work` on the limited disks. Its traffic includes the work that it leaves for later.
    pub(crate) fn cost_of(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), BenchError>,
    ) -> Result<Cost, BenchError> {
        self.set_limited(true)?;
        let (before, began) = (self.traffic()?, Instant::now());
        work(self)?;
        let time = began.elapsed();
        self.set_limited(false)?;
        self.settle()?;
        let traffic = self.traffic()? - before;
        Ok(Cost { time, traffic })
    }
}
