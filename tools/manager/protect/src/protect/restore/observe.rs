//! Collects the facts for the planners, and changes nothing.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::queries;
use repl_base::nodes::room::{Data, Survey};
use repl_base::system::paths::below;
use repl_base::system::{programs, systemd};
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{self, Code};
use repl_cluster::manager::admin::placement::Orders;
use repl_cluster::node::pacemaker;
use repl_cluster::tls::identity::replctl;
use repl_service::backups::choice::Reader;
use repl_service::backups::snapshot::Origin;
use repl_service::hosts::Others;
use repl_volume::attach;
use repl_volume::undo::local;
use replicator::undo::geometry::survivable_bytes;
use toml::Value;

use super::facts::{Backup, Facts, Mark, Mounted, OtherHost, OwnVolume, Setup, User};
use super::host::Fit;
use super::plan::{self, Wanted};
use super::progress::State;
use super::site::{self, Moves};
use super::source::{Listing, Purpose, Source};
use super::{destination, settings, setup, volumes};
use crate::protect::job::Job;
use crate::protect::{carried, units};

/// The start of the name of each restore's mark.
pub(super) const MARK_PREFIX: &str = "before restore ";

/// The opened backup, from which the steps read.
pub(super) struct Work {
    pub(super) source: Source,
    pub(super) fit: Fit,
    pub(super) moves: Moves,
    pub(super) download: PathBuf,
    has_scratch: bool,
    /// Whether the service is new on this host.
    pub(super) installs: bool,
}

impl Work {
    /// The owner of `data_dir` has all data anyway, so only another place is checked.
    pub(super) fn check_scratch(&self) -> Result<(), Failure> {
        match self.has_scratch {
            true => destination::check_scratch(&self.download),
            false => Ok(()),
        }
    }

    /// Returns the service's directories on a volume that the download lacks.
    pub(super) fn missing_directories(&self, job: &Job<'_>, volume: &str) -> Vec<PathBuf> {
        let root = self.download.join(volume);
        let mounts = job.service.mounts.iter().filter(|m| m.volume == volume);
        let all = mounts.flat_map(|mount| mount.directories.clone());
        all.filter(|dir| !below(&root, dir).is_dir()).collect()
    }
}

pub(super) fn orders(job: &Job<'_>) -> Orders {
    repl_operate::relocate::orders::stored(job.node).unwrap_or_default()
}

/// Returns [`Facts::marks`], or `None` if this node has no points.
pub(super) fn marks(job: &Job<'_>) -> Option<Vec<Mark>> {
    let (_, catalogue) = local::open_marks(job.config, job.node).ok()?;
    let marks = catalogue.points.iter().filter_map(|point| {
        Some(Mark {
            record: point.record.to_string(),
            name: point.bookmark?.as_str().to_owned(),
        })
    });
    Some(marks.filter(|m| m.name.starts_with(MARK_PREFIX)).collect())
}

pub(super) fn service_volumes(job: &Job<'_>) -> Vec<String> {
    job.service
        .mounts
        .iter()
        .map(|m| m.volume.clone())
        .collect()
}

pub(super) fn cluster(job: &Job<'_>, others: &Others<'_>) -> Result<Facts, Failure> {
    let (config, node) = (job.config, job.node);
    let (report, attached, marks) = (status_of(node)?, attach::attached(node), marks(job));
    let volumes = report.volumes.iter().map(|volume| OwnVolume {
        name: volume.name.clone(),
        size_bytes: volume.size,
        is_read_only: volume.read_only == Some(true),
        user: match attached.iter().find(|found| found.volume == volume.name) {
            Some(found) => volumes::user(job, found),
            None if volume.nbd_clients > Some(0) => User::Client,
            None => User::Nobody,
        },
    });
    let hosts = queries::other_hosts(config, node).map(|other| {
        let host = others.hosts.iter().find(|h| h.node.name == other.name);
        OtherHost {
            name: other.name.clone(),
            answers: host.is_some(),
            phase: host.and_then(|host| Some(host.report.as_ref()?.phase)),
        }
    });
    let undo_file = config.undo_file(node).filter(|_| marks.is_some());
    Ok(Facts {
        me: node.name.clone(),
        resource: config.resource.clone(),
        data_dir: node.data_dir.clone(),
        config_file: config.file.clone(),
        replctl: replctl(config),
        unix_ms: Clock::system().now().0,
        stage: job.record.step,
        progress: job.record.restore.clone(),
        has_section: config.service.is_some(),
        has_failover: config.failover.is_some(),
        has_units: systemd::repld_unit(config).is_some(),
        has_manager: match config.service {
            Some(_) => units::is_in_use(&job.failover_unit)?,
            None => pacemaker::manages(node),
        },
        failover_unit: job.failover_unit.clone(),
        phase: job.report().map(|report| report.phase),
        orders: orders(job),
        is_new: report.epoch == 0,
        primary: report.primary.clone(),
        is_rewinding: report.rewinds().next().is_some(),
        undo_bytes: undo_file.map(|file| survivable_bytes(file.bytes)),
        marks: marks.unwrap_or_default(),
        volumes: volumes.collect(),
        others: hosts.collect(),
        silent: others.silent.clone(),
        unfinished_elsewhere: others.refuse_unfinished().err().map(|why| why.to_string()),
    })
}

/// Opens the backup, and compares it with this host. Gives `job` the service after the restore.
pub(super) fn backup(
    job: &mut Job<'_>,
    others: &Others<'_>,
    facts: &Facts,
    wanted: &Wanted,
) -> Result<(Backup, Work), Failure> {
    let (request, config) = (&wanted.request, job.config);
    let listing = Listing::read(&super::access_file(request, &config.file, Some(config)))?;
    let reader = Reader {
        resource: Some(&config.resource),
        origin: Origin::of(job.node).ok(),
    };
    let source = listing.select(
        &reader,
        wanted.at.as_deref(),
        &request.volume,
        Purpose::Restore,
    )?;
    for system in source.volumes().filter_map(|v| v.file_system.as_ref()) {
        let mkfs = if system.kind == "xfs" {
            "mkfs.xfs"
        } else {
            "mkfs.ext4"
        };
        programs::require(&["rsync", "blkid", mkfs])?;
    }
    let (old, mut fit) = (&source.description.config, Fit::of(&source.description)?);
    let mut warnings = admin::warnings(Code::Restore, source.warnings.clone());
    warnings.extend(admin::warnings(Code::OtherSettings, fit.warnings.clone()));
    let moves = setup::choose_service(job, facts, wanted, &source)?;
    let of_carried = carried::fit_restore(job, old, &mut fit.settings);
    warnings.extend(admin::warnings(Code::NotCarried, of_carried));
    let work = Work {
        download: facts.download_dir(request),
        has_scratch: request.scratch.is_some(),
        installs: moves.is_some(),
        moves: moves.unwrap_or_else(|| site::moves_to(old, &job.service)),
        source,
        fit,
    };
    work.check_scratch()?;
    let source = &work.source;
    let mut backup = Backup {
        id: source.snapshot.id.clone(),
        short_id: source.snapshot.short_id.clone(),
        time: Clock::system().time(source.snapshot.data_time()),
        text: format!("{}\n{}", source.text(), work.fit.renumbered),
        warnings,
        is_described: source.snapshot.is_described(),
        volumes: source.description.volumes.clone(),
        settings: settings::observe(&source.description, &work.fit, &config.file),
        service_volumes: service_volumes(job),
        later_directories: later_directories(job, source),
        mounted: match wanted.earlier.as_ref().map(|earlier| earlier.state) {
            None | Some(State::Untouched) => mounted(job, &work)?,
            Some(_) => BTreeMap::new(),
        },
        shortages: shortages(job, &work),
        setup: work.installs.then(Setup::default),
    };
    // On the wrong host, the probes of the setup would fail with a misleading remedy.
    if work.installs && plan::restore(facts, wanted, &backup).is_ok() {
        backup.setup = Some(setup::observe(job, others, &work, &mut backup.warnings)?);
    }
    Ok((backup, work))
}

fn later_directories(job: &Job<'_>, source: &Source) -> Vec<PathBuf> {
    fn covers(listed: &Value, dir: &Path) -> bool {
        match listed {
            Value::Array(list) => list.iter().any(|value| covers(value, dir)),
            Value::Table(lists) => lists.values().any(|value| covers(value, dir)),
            one => one.as_str().is_some_and(|path| dir.starts_with(path)),
        }
    }
    let Some(old) = source.description.config.get("service") else {
        return Vec::new();
    };
    let mut all = job.directories();
    all.retain(|dir| !old.get("directories").is_some_and(|list| covers(list, dir)));
    all
}

/// Examines the file systems that a service has mounted.
fn mounted(job: &Job<'_>, work: &Work) -> Result<BTreeMap<String, Mounted>, Failure> {
    let mut all = BTreeMap::new();
    for found in attach::attached(job.node) {
        let mut with_files = work.source.volumes().filter(|v| v.file_system.is_some());
        if with_files.any(|v| v.name == found.volume) && volumes::user(job, &found) == User::Mount {
            let point = PathBuf::from(&found.mounted[0]);
            let mut mounted = volumes::examine(&point)?;
            mounted.holds_download = device(&point) == device(&work.download);
            mounted.point = Some(point);
            all.insert(found.volume, mounted);
        }
    }
    Ok(all)
}

fn device(path: &Path) -> Option<u64> {
    path.ancestors()
        .find_map(|dir| Some(dir.metadata().ok()?.dev()))
}

/// Measures the room for the download, and for the growth of the stores on all hosts.
fn shortages(job: &Job<'_>, work: &Work) -> Vec<String> {
    let (mut growth_bytes, mut data) = (0, BTreeMap::new());
    for volume in work.source.volumes() {
        let Some(own) = job.config.volumes.iter().find(|v| v.name == volume.name) else {
            continue;
        };
        let (store, bytes) = (job.node.store_path(own), volume.contents.used_bytes);
        data.insert(own.name.clone(), Data::Contents { bytes });
        let file = store.metadata().ok().filter(|file| file.is_file());
        if device(&store) == device(&work.download) {
            growth_bytes += file.map_or(0, |file| bytes.saturating_sub(file.blocks() * 512));
        }
    }
    let remedy = "free some space or inodes, or name another disk with --scratch";
    let room = work.source.check_room(&work.download, growth_bytes, remedy);
    let mut shortages = Vec::from_iter(room.err().map(|why| why.to_string()));
    let hosts = Survey::for_data(job.config, job.node, &data);
    shortages.extend(hosts.require_room().err().map(|why| why.line()));
    shortages
}
