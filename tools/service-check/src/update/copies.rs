//! Finds the admin's copies of units, scripts and settings that an older version has supplied.
//!
//! The admin may have edited a copy, so it is known by the lines that later versions have corrected.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use repl_base::system::anchor::Anchor;
use repl_base::system::paths::paths_in;
use repl_base::system::systemd::{self, Properties, Property, UNITS_DIR};
use repl_base::ui::help::MANUAL_DIR;
use repl_cluster::admin::problem::Problem;
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node, Service};
use repl_service::update_step;

use super::programs::instance;

const FILE_BYTES_MAX: u64 = 256 << 10;
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";
const UNITS: [&str; 3] = [
    "repld@.service",
    "replicator-failover@.service",
    "replicator-web@.service",
];
const CRON_TABLES: [&str; 3] = [
    "/etc/crontab",
    "/var/spool/cron/crontabs/root",
    "/var/spool/cron/root",
];
/// The usual places of scripts and of alert rules.
const DIRECTORIES: [&str; 7] = [
    "/etc/cron.hourly",
    "/etc/cron.daily",
    "/etc/cron.weekly",
    "/usr/local/bin",
    "/usr/local/sbin",
    "/etc/prometheus",
    "/etc/prometheus/rules",
];

pub(crate) fn steps(config: &Config, node: &Node) -> Vec<Problem> {
    let (mut steps, mut files) = (Vec::new(), BTreeSet::new());
    if let Some(Method::Command { program, .. }) = node.backup().map(|backup| &backup.method) {
        files.insert(program.clone());
    }
    files.extend(read(&config.file.with_extension("env")).and_then(|text| proxy_config(&text)));
    // A config elsewhere is a trial, which the host's units and jobs do not use.
    if let Some(instance) = instance(config) {
        steps.extend(UNITS.into_iter().filter_map(|name| {
            let is_packaged = Path::new(PACKAGED_UNITS).join(name).exists();
            unit(name, &read(&Path::new(UNITS_DIR).join(name))?, is_packaged)
        }));
        if let Some(Service::Unit(name)) = config.failover.as_ref().map(|own| &own.service)
            && config.service.is_none()
            && systemd::is_present()
        {
            let shown = systemd::unit(&[Property::LoadState, Property::Before], name);
            steps.extend(match shown {
                Ok(shown) => target(name, &shown, &instance),
                Err(why) => Some(Problem::unchecked(name, why)),
            });
        }
        let tables = paths_in("/etc/cron.d").chain(CRON_TABLES.map(PathBuf::from));
        for table in tables.filter_map(|file| read(&file)) {
            files.extend(programs_in(&table));
        }
        files.extend(DIRECTORIES.into_iter().flat_map(paths_in));
    }
    steps.extend(files.iter().filter_map(|file| copy(file, &read(file)?)));
    steps
}

fn read(file: &Path) -> Option<String> {
    let (file, mut bytes) = (Anchor::open(file).ok()?, Vec::new());
    let reader = file
        .reader()
        .ok()
        .filter(|_| file.facts().len() <= FILE_BYTES_MAX)?;
    reader.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn active_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#'))
}

/// Returns the first path of each job. Further paths may be on a share that hangs.
fn programs_in(table: &str) -> impl Iterator<Item = PathBuf> {
    let is_own = |word: &&str| {
        word.starts_with('/') && !word.starts_with("/bin/") && !word.starts_with("/usr/bin/")
    };
    active_lines(table).filter_map(move |job| Some(job.split_whitespace().find(is_own)?.into()))
}

/// Returns the admin's config for the SIP proxy of the included phone system.
fn proxy_config(settings: &str) -> Option<PathBuf> {
    let pairs = active_lines(settings).filter_map(|line| line.split_once('='));
    let (_, value) = pairs
        .filter(|(key, _)| key.trim().ends_with("KAMAILIO_CONFIG"))
        .last()?;
    Some(
        value
            .split(" #")
            .next()?
            .trim()
            .trim_matches(['"', '\''])
            .into(),
    )
}

/// Judges a unit in [`UNITS_DIR`], which hides the package's.
fn unit(name: &str, text: &str, is_packaged: bool) -> Option<Problem> {
    let has = |start| active_lines(text).any(|line| line.starts_with(start));
    let is_old = active_lines(text).any(|line| ["CPUWeight=1000", "CPUWeight=20"].contains(&line))
        || has("Description=Replicated disk ") && !has("Slice=");
    let remedy = match is_packaged {
        true => format!("see \"From source to the package\" in {MANUAL_DIR}/reference/packages.md"),
        false => "install the units of tools/systemd again, and run systemctl daemon-reload".into(),
    };
    is_old.then(|| {
        update_step::new(format!("{UNITS_DIR}/{name} is from an older version")).fix(remedy)
    })
}

/// The guard orders itself after all services and mounts, but not after a target.
fn target(name: &str, shown: &Properties, instance: &str) -> Option<Problem> {
    let guard = format!("replicator-guard@{instance}.service");
    let lacks_order = name.ends_with(".target")
        && shown.is_loaded()
        && !shown.units(Property::Before).any(|unit| unit == guard);
    let dir = repl_cluster::host::shell::quoted(&format!("{UNITS_DIR}/{name}.d"));
    lacks_order.then(|| {
        update_step::run(
            format!("a shutdown stops {name} before it has waited for another node"),
            format!(
                "mkdir -p {dir} && printf '[Unit]\\nBefore={guard}\\n' >> {dir}/guard.conf && \
                 systemctl daemon-reload"
            ),
        )
    })
}

fn copy(file: &Path, text: &str) -> Option<Problem> {
    let has = |words| active_lines(text).any(|line| line.contains(words));
    let is_nightly = has("replctl suspend-io") && has("fsfreeze --freeze");
    let nightly = format!("copy the script in {MANUAL_DIR}/guides/images.md again");
    let (fault, remedy) = if is_nightly && !has("--max-hold") {
        (
            "holds all writes for ever if it is killed",
            nightly.as_str(),
        )
    } else if is_nightly && has("exec 9< \"$0\"") {
        ("has a lock that any account can take", nightly.as_str())
    } else if has("restic forget --host \"$REPLICATOR_RESOURCE\" --keep-daily")
        && !has("--keep-within")
    {
        (
            "deletes the earlier backups of a day",
            "add --keep-within 14d to its restic forget",
        )
    } else if has("alert: ReplicatorNobodyServes") && !has("repld_cluster_health") {
        (
            "has no alerts for the verdict",
            "replace it with /usr/share/replicator/alerts.yml",
        )
    } else if has("$dlg_var(caller)") && (has("$dlg_var(caller) = $fU") || !has("$DLG_status")) {
        (
            "lets callers choose their call record, or relays requests for unknown calls",
            "merge the changes of /usr/lib/replicator/pbx/kamailio.cfg",
        )
    } else {
        return None;
    };
    Some(update_step::new(format!("{} {fault}", file.display())).fix(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shipped(name: &str) -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        std::fs::read_to_string(root.join(name)).unwrap()
    }

    #[test]
    fn a_copy_is_named_only_if_it_lacks_a_correction() {
        for (name, new, old) in [
            ("docs/guides/images.md", "--max-hold", ""),
            ("docs/guides/images.md", "exec 9>", "exec 9< \"$0\""),
            ("tools/monitoring/alerts.yml", "repld_cluster_health", ""),
            ("tools/pbx/kamailio.cfg", "= $var(caller)", "= $fU"),
            ("tools/pbx/kamailio.cfg", "$DLG_status", ""),
        ] {
            assert_eq!(copy(name.as_ref(), &shipped(name)), None);
            assert!(
                copy(name.as_ref(), &shipped(name).replace(new, old)).is_some(),
                "{new}"
            );
        }
        let forget = "restic forget --host \"$REPLICATOR_RESOURCE\" --keep-daily 14";
        assert!(copy("x".as_ref(), forget).is_some());
        assert_eq!(
            copy("x".as_ref(), &format!("{forget} --keep-within 14d")),
            None
        );
    }

    #[test]
    fn only_the_units_of_older_versions_are_named() {
        for name in UNITS {
            let text = shipped(&format!("tools/systemd/{name}"));
            assert_eq!(unit(name, &text, true), None);
            assert!(unit(name, &(text + "CPUWeight=1000\n"), true).is_some());
        }
        assert!(
            unit(
                UNITS[0],
                "Description=Replicated disk of resource %i",
                false
            )
            .is_some()
        );
    }

    #[test]
    fn only_a_target_needs_an_order_before_the_guard() {
        let needs = |name, before| {
            let shown = Properties::parse(&format!("LoadState=loaded\nBefore={before}"));
            target(name, &shown, "x").is_some()
        };
        assert!(needs("a.target", "shutdown.target"));
        assert!(!needs("a.target", "b replicator-guard@x.service") && !needs("a.service", ""));
    }

    #[test]
    fn paths_are_found_in_jobs_and_settings() {
        let table = "#0 1 * * * /old\nPATH=/bin\n*/5 1 * * * root /bin/sh /root/copy /mnt/x";
        assert_eq!(
            Vec::from_iter(programs_in(table)),
            [Path::new("/root/copy")]
        );
        assert_eq!(
            proxy_config("export KAMAILIO_CONFIG = '/k' # ours\r\n"),
            Some("/k".into())
        );
    }
}
