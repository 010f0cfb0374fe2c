//! The jobs. Each begins and ends on a healthy cluster.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use benches::cloud_disk::output;
use benches::error::{BenchError, io_error};
use benches::growth::Cost;
use clap::ValueEnum;
use integration::{MIB, Rng};

use super::site::{CHANGE_BYTES, Site, VOLUME};

/// The jobs run in this order. A kill comes first, because a clean stop saves state for the next
/// start. A resync comes last, because it wraps a new journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Job {
    /// From the start of a killed Primary to its first write
    StartAfterKill,
    /// From the start of a stopped Primary to its first write
    StartAfterStop,
    /// replctl restart on the Primary, and its first write
    RestartInPlace,
    /// replctl rewind of 16 MiB
    Rewind,
    /// replctl backup of an ext4 with 16 MiB of new files; needs restic and nbdfuse
    Backup,
    /// From the kill of the Primary to the standby's first write
    Failover,
    /// The return of a standby that lacks 16 MiB, and has missed more than the journal holds
    Resync,
}

impl Job {
    pub(crate) fn measure(self, site: &mut Site, rounds: u32) -> Result<Vec<Cost>, BenchError> {
        if !matches!(self, Self::StartAfterKill | Self::StartAfterStop) && site.shape.is_aged {
            // The undo points can only be added while the Primary is down, as in those two jobs.
            start_after_stop(site, "")?;
            site.await_standby()?;
        }
        let one_round = match self {
            Self::StartAfterKill => start_after_kill,
            Self::StartAfterStop => start_after_stop,
            Self::RestartInPlace => restart_in_place,
            Self::Failover => failover,
            Self::Rewind => rewind,
            Self::Backup => return backups(site, rounds),
            Self::Resync => resync,
        };
        let round = |number| {
            site.ctl(&["mark", &format!("{self:?}-{number}")])?;
            site.change()?;
            site.settle()?;
            let cost = one_round(site, &format!("{self:?}-{number}"))?;
            site.await_standby().map(|()| cost)
        };
        (0..rounds).map(round).collect()
    }
}

fn start(site: &mut Site) -> Result<Cost, BenchError> {
    site.fill_points(site.primary)?;
    site.cost_of(|site| {
        site.cluster.spawn(site.primary)?;
        site.serve_on(site.primary)
    })
}

fn start_after_kill(site: &mut Site, _mark: &str) -> Result<Cost, BenchError> {
    site.cluster.kill(site.primary)?;
    start(site)
}

fn start_after_stop(site: &mut Site, _mark: &str) -> Result<Cost, BenchError> {
    site.cluster.terminate(site.primary)?;
    start(site)
}

fn restart_in_place(site: &mut Site, _mark: &str) -> Result<Cost, BenchError> {
    site.cost_of(|site| site.ctl(&["restart"]).and_then(|()| site.write_once()))
}

fn failover(site: &mut Site, _mark: &str) -> Result<Cost, BenchError> {
    let cost = site.cost_of(|site| {
        site.cluster.kill(site.primary)?;
        site.serve_on(site.standby())
    })?;
    site.cluster.start(site.standby())?;
    Ok(cost)
}

fn rewind(site: &mut Site, mark: &str) -> Result<Cost, BenchError> {
    site.cost_of(|site| site.ctl(&["rewind", "--to", mark, "--yes"]))
}

fn resync(site: &mut Site, _mark: &str) -> Result<Cost, BenchError> {
    site.cluster.terminate(site.standby())?;
    site.fill_points(site.standby())?;
    for _ in 0..=site.shape.journal_bytes / CHANGE_BYTES {
        site.change()?;
    }
    site.settle()?;
    site.cost_of(|site| {
        site.cluster.spawn(site.standby())?;
        site.await_standby()
    })
}

/// Measures the backups after the first one, which has to read all files.
fn backups(site: &mut Site, rounds: u32) -> Result<Vec<Cost>, BenchError> {
    let path = site.dir().join("restic.env");
    let settings = format!(
        "RESTIC_REPOSITORY='{0}/repository'\nRESTIC_CACHE_DIR='{0}/cache'\nRESTIC_PASSWORD=test\n",
        site.dir().display()
    );
    fs::write(&path, settings).map_err(|source| io_error("write", &path, source))?;
    let mounted = Mounted::new(site)?;
    mounted.record(0, 4 * CHANGE_BYTES)?;
    site.ctl(&["backup", "--enable"])?;
    site.ctl(&["backup"])?;
    let round = |number| {
        mounted.record(number, CHANGE_BYTES)?;
        site.settle()?;
        site.cost_of(|site| site.ctl(&["backup"]))
    };
    (1..=rounds).map(round).collect()
}

/// The volume with a new ext4. Dropping it unmounts and detaches the volume.
struct Mounted {
    dir: PathBuf,
    detach: Command,
}

impl Mounted {
    fn new(site: &Site) -> Result<Self, BenchError> {
        let (cluster, dir) = (&site.cluster, site.dir().join("live"));
        let device = site.dir().join("device");
        let mut detach = Command::new(&cluster.programs().replctl);
        detach.arg("--config").arg(cluster.config());
        detach.args(["--node", cluster.name(site.primary), "detach", "--force"]);
        detach.arg(&device);
        let mounted = Self { dir, detach };
        site.ctl(&["attach", VOLUME, &device.to_string_lossy()])?;
        // A trim would age a new volume, and the zeroing of the inode tables would go on for long.
        let options = ["-q", "-F", "-Enodiscard,lazy_journal_init"];
        output(Command::new("mkfs.ext4").args(options).arg(&device))?;
        let options = "-oX-mount.mkdir,noinit_itable";
        let mut mount = Command::new("mount");
        output(mount.arg(options).args([&device, &mounted.dir]))?;
        Ok(mounted)
    }

    /// Adds recordings of 1 MiB each.
    fn record(&self, day: u32, bytes: u64) -> Result<(), BenchError> {
        let (mut rng, mut data) = (Rng::new(day.into()), vec![0; MIB as usize]);
        for call in 0..bytes / MIB {
            let path = self.dir.join(format!("{day}-{call}.wav"));
            rng.fill(&mut data);
            fs::write(&path, &data).map_err(|source| io_error("write", &path, source))?;
        }
        output(Command::new("sync").arg("-f").arg(&self.dir)).map(drop)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = output(Command::new("umount").arg(&self.dir));
        let _ = output(&mut self.detach);
    }
}
