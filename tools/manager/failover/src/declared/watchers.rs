//! Makes the host's programs that watch the service's directories open them again.
//!
//! An open file and an inotify watch stay on the directory that a mount has covered. fail2ban would
//! see no more wrong passwords. A start of the service waits only for [`prepare`].

pub mod caches;
pub mod clients;
mod incron;
mod others;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::mpsc::{SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::paths::real;
use repl_base::system::step::{self, Cancel};
use repl_base::system::systemd::{self, Properties, Property, SYSTEMCTL};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::impaired;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::systems::roots;
use repl_service::{say, warn};

use super::exchange::Exchange;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that one step of [`prepare`] delays a start.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts at a refresh.
const PERIOD: Duration = Duration::from_secs(5);
/// How long a ban may wait in the queue of a jail, which fail2ban reads once a second.
const BAN_DELAY: Duration = Duration::from_secs(3);
const FAIL2BAN: &str = "fail2ban.service";
/// The addresses from which the SIP probe is sent.
const PROBE_SOURCES: [&str; 2] = ["127.0.0.1", "::1"];
/// Each of these units is restarted if its settings mention a directory of the service.
const DAEMONS: [(&str, &[&str]); 4] = [
    ("rsyslog.service", &["/etc/rsyslog.conf", "/etc/rsyslog.d"]),
    ("syslog-ng.service", &["/etc/syslog-ng"]),
    (incron::UNIT, incron::TABLES),
    (
        "crowdsec.service",
        &["/etc/crowdsec/acquis.yaml", "/etc/crowdsec/acquis.d"],
    ),
];

/// The parts of a refresh. Each is repeated by itself while it fails.
const REFRESHES: [Refresh; 2] = [refresh_units, refresh_fail2ban];

type Refresh = fn(&ServiceConfig) -> Result<(), Problem>;

/// Keeps the steps for a stop and for the next start apart.
static TURN: Mutex<()> = Mutex::new(());

fn run(program: &str, args: &[&str]) -> Result<String, String> {
    step::run(Command::new(program).args(args), TIMEOUT, &|| false).result()
}

/// Returns the properties of the units that match `pattern`. A host without systemd has none.
fn show(properties: &[Property], pattern: &str) -> Result<Vec<Properties>, String> {
    match systemd::is_present() {
        true => systemd::show(properties, &[pattern], TIMEOUT, &|| false),
        false => Ok(Vec::new()),
    }
}

fn state_of(unit: &str) -> Result<String, String> {
    let shown = show(&[Property::ActiveState], unit)?
        .pop()
        .unwrap_or_default();
    Ok(shown.text(Property::ActiveState).to_owned())
}

fn is_affected(service: &ServiceConfig, path: &str) -> bool {
    let real = real(path.as_ref());
    roots(service).any(|root| real.starts_with(root))
}

/// Returns an extended regular expression for a path that is not part of a longer name, and not below
/// another directory. A hyphen may precede it, as in rsyslog's `-/var/log/messages`.
fn pattern_of(path: &Path) -> String {
    let mut pattern = "(^|[^[:alnum:]._])".to_owned();
    for c in path.to_string_lossy().trim_end_matches('/').chars() {
        pattern.extend(r"\.[()*+?{|^$".contains(c).then_some('\\'));
        pattern.push(c);
    }
    pattern + "($|[^[:alnum:]._-])"
}

/// Whether these files or directories of settings name a directory of the service.
fn is_mentioned(service: &ServiceConfig, settings: &[&str]) -> Result<bool, String> {
    if !settings.iter().any(|path| Path::new(path).exists()) {
        return Ok(false);
    }
    let patterns = Vec::from_iter(roots(service).map(|root| pattern_of(root))).join("\n");
    let mut grep = Command::new("grep");
    grep.args(["-RqsE", "--", &patterns]).args(settings);
    // The exit code cannot tell a missing file from another error.
    let ended = step::attempt(&mut grep, TIMEOUT, &|| false);
    let ended = ended.map_err(|why| format!("cannot search {}: {why}", settings[0]))?;
    Ok(ended.code == Some(0))
}

/// Takes the steps that the units need before they start. Returns a warning for each failure.
pub fn prepare(service: &ServiceConfig, cancel: Cancel<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for dir in servers::among(&service.units).flat_map(|profile| profile.ties.caches) {
        if let Err(why) = step::call(PREPARE_TIMEOUT, cancel, move || {
            caches::empty(Path::new(dir))
        }) {
            warnings.push(format!(
                "the cache {dir} may have old settings, so empty it, and restart the service: {why}"
            ));
        }
    }
    let service = service.clone();
    let restart = move || incron::prepare(&service).map_err(std::io::Error::other);
    if let Err(why) = step::call(PREPARE_TIMEOUT, cancel, restart) {
        warnings.push(not_restarted(incron::UNIT, &why.to_string()));
    }
    warnings.retain(|_| !cancel());
    warnings
}

fn not_restarted(unit: &str, why: &str) -> String {
    format!("{unit} may watch old files, so restart it: {why}")
}

/// Looks after the watchers of a running service on a thread, until this value is dropped.
pub(super) struct Watchers(SyncSender<()>);

impl Watchers {
    /// Refreshes the watchers. Repeats that while it fails, and reports the failure.
    pub(super) fn follow_start(service: &ServiceConfig, exchange: &Exchange) -> Self {
        let (service, exchange) = (service.clone(), exchange.clone());
        let (sender, failed_checks) = sync_channel(1);
        in_background(move || {
            // The first attempt may fail only because fail2ban is still starting.
            let mut results = REFRESHES.map(|refresh| refresh(&service));
            loop {
                std::thread::sleep(PERIOD);
                let failed_check = match results.iter().all(Result::is_ok) {
                    true => failed_checks.recv().map_err(TryRecvError::from),
                    false => failed_checks.try_recv(),
                };
                match failed_check {
                    _ if exchange.is_cancelled() => return,
                    Err(TryRecvError::Disconnected) => return,
                    Ok(()) if has_fail2ban() => lift_bans_of_probe(),
                    _ => {}
                }
                if results.iter().any(Result::is_err) {
                    for (result, refresh) in results.iter_mut().zip(REFRESHES) {
                        *result = result.clone().or_else(|_| refresh(&service));
                    }
                    let fault = results.iter().find_map(|result| result.clone().err());
                    exchange.tell(|shared| shared.watcher_fault = fault);
                }
            }
        });
        Self(sender)
    }

    /// Has the thread look for a ban of the probe. A restarted fail2ban has lost the exemption.
    pub(super) fn note_failed_check(&self) {
        let _ = self.0.try_send(());
    }
}

/// Refreshes the watchers after the directories were unmounted.
pub(super) fn follow_stop(service: &ServiceConfig) {
    let service = service.clone();
    in_background(move || {
        restart_units(&service, |_| true).unwrap_or_else(|why| say(&format!("warning: {why}")));
        // A standby may lack the logs, and has no service to defend.
        drop(refresh_fail2ban(&service));
    });
}

fn in_background(work: impl FnOnce() + Send + 'static) {
    if let Err(why) = step::spawn("watchers", work) {
        warn(&why);
    }
}

/// Refreshes the watchers of a running service. Fails if one of them may not see the service's files.
pub fn refresh(service: &ServiceConfig) -> Result<(), Problem> {
    let results = REFRESHES.map(|refresh| refresh(service));
    results.into_iter().collect()
}

fn refresh_units(service: &ServiceConfig) -> Result<(), Problem> {
    restart_units(service, |unit| {
        unit != incron::UNIT || incron::gains_by_restart(service)
    })
}

/// Restarts the units that watch the service's files, or none if they are not all known.
fn restart_units(
    service: &ServiceConfig,
    may_restart: impl Fn(&str) -> bool,
) -> Result<(), Problem> {
    let unknown = |why| {
        impaired(format!(
            "the units that watch the service's files are unknown ({why})"
        ))
        .run("see systemd's state", "systemctl status --no-pager")
    };
    let shown = show(&[Property::Id, Property::Paths], "*.path").map_err(unknown)?;
    let mut units = path_units(service, &shown);
    for (unit, settings) in DAEMONS {
        if is_mentioned(service, settings).map_err(unknown)? && may_restart(unit) {
            units.push(unit.to_owned());
        }
    }
    for unit in units.iter().filter(|unit| !service.units.contains(unit)) {
        if let Err(why) = run(SYSTEMCTL, &["try-restart", "--no-block", "--", unit]) {
            say(&format!("warning: {}", not_restarted(unit, &why)));
        }
    }
    Ok(())
}

/// Returns the path units that watch a directory of the service.
fn path_units(service: &ServiceConfig, shown: &[Properties]) -> Vec<String> {
    let watching = shown.iter().filter(|unit| {
        let mut paths = unit
            .all(Property::Paths)
            .filter_map(|path| path.rsplit_once(" ("));
        paths.any(|(path, _)| is_affected(service, path))
    });
    Vec::from_iter(watching.map(|unit| unit.text(Property::Id).to_owned()))
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Jail {
    reads_service: bool,
    bans_own_host: bool,
    ignores_loopback: bool,
}

impl Jail {
    fn bans_probe(&self) -> bool {
        self.bans_own_host && !self.ignores_loopback
    }
}

/// Returns the configured jails that read a log of the service.
fn jails(service: &ServiceConfig) -> Result<BTreeMap<String, Jail>, String> {
    // The whole dump has every filter, and exceeds the output that a step keeps.
    const DUMP: &str = "all=$(fail2ban-client -d) && printf '%s\n' \"$all\" | \
                        sed -nE \"/^.'set', '[^']*', '(addlogpath|ignoreself|addignoreip)'/p\"";
    Ok(parse(&run("sh", &["-c", DUMP])?, service))
}

fn parse(dump: &str, service: &ServiceConfig) -> BTreeMap<String, Jail> {
    let mut jails = BTreeMap::<String, Jail>::new();
    for line in dump.lines() {
        let words = Vec::from_iter(
            line.split(", ")
                .map(|word| word.trim_matches(['[', ']', '\''])),
        );
        let ["set", name, key, ref values @ ..] = words[..] else {
            continue;
        };
        let jail = jails.entry(name.to_owned()).or_default();
        match (key, values) {
            ("addlogpath", [path, ..]) => jail.reads_service |= is_affected(service, path),
            ("ignoreself", ["False"]) => jail.bans_own_host = true,
            ("addignoreip", _) => {
                jail.ignores_loopback |= values.iter().any(|ip| ip.starts_with("127.0.0."))
            }
            _ => {}
        }
    }
    jails.retain(|_, jail| jail.reads_service);
    jails
}

fn has_fail2ban() -> bool {
    Path::new("/etc/fail2ban").exists()
}

fn refresh_fail2ban(service: &ServiceConfig) -> Result<(), Problem> {
    if !has_fail2ban() {
        return Ok(());
    }
    let _turn = lock(&TURN);
    let result = state_of(FAIL2BAN).and_then(|state| match state.as_str() {
        "active" | "reloading" => {
            let jails = jails(service)?;
            jails
                .iter()
                .try_for_each(|(name, jail)| restart(name, jail))
        }
        // fail2ban does not start on a standby that lacks one of the logs.
        "failed" if jails(service).is_ok_and(|jails| !jails.is_empty()) => {
            run(SYSTEMCTL, &["restart", FAIL2BAN]).map(drop)
        }
        _ => Ok(()),
    });
    result.map_err(|why| {
        impaired(format!("fail2ban may not see the service's logs ({why})")).run(
            "find the errors, and correct them",
            "fail2ban-client --test",
        )
    })
}

/// Restarts one jail, which takes its bans from fail2ban's database. A reload keeps the old watch.
fn restart(name: &str, jail: &Jail) -> Result<(), String> {
    run(
        "fail2ban-client",
        &["reload", "--restart", "--if-exists", name],
    )?;
    if jail.bans_probe() {
        exempt_probe(name)?;
        // The jail may have queued a ban before the exemption, and no command shows that queue.
        std::thread::sleep(BAN_DELAY);
        exempt_probe(name)?;
    }
    Ok(())
}

fn lift_bans_of_probe() {
    // The answer has a list of jails for each address: [['asterisk'], []].
    let answer = run(
        "fail2ban-client",
        &[&["banned"][..], &PROBE_SOURCES].concat(),
    );
    for name in answer.unwrap_or_default().split('\'').skip(1).step_by(2) {
        say(&format!(
            "warning: the jail {name} of fail2ban has banned the probe: add {} to its ignoreip",
            PROBE_SOURCES.join(" ")
        ));
        exempt_probe(name).unwrap_or_else(|why| warn(&why));
    }
}

fn exempt_probe(name: &str) -> Result<(), String> {
    for verb in ["addignoreip", "unbanip"] {
        run(
            "fail2ban-client",
            &[&["set", name, verb][..], &PROBE_SOURCES].concat(),
        )?;
    }
    Ok(())
}

/// Describes the programs of this host that need the operator once the directories are replicated.
pub fn problems(service: &ServiceConfig) -> Vec<Problem> {
    let mut found = [jail_problems(service), others::units(service)].concat();
    found.extend(others::cron_jobs(service));
    if run(SYSTEMCTL, &["is-enabled", FAIL2BAN]).is_ok()
        && run("fail2ban-client", &["--test"]).is_err()
    {
        found.push(risk(
            "fail2ban cannot start on this host's own files, so none of its jails covers a standby",
            "run fail2ban-client --test, and create each log that it misses",
        ));
    }
    found
}

fn risk(seen: impl Into<String>, remedy: impl AsRef<str>) -> Problem {
    Problem::warning(Code::RiskyHost, seen).fix(remedy)
}

/// Names each jail that would ban the probe after a reload of fail2ban.
fn jail_problems(service: &ServiceConfig) -> Vec<Problem> {
    let jails = match jails(service) {
        Ok(jails) => jails.into_iter(),
        Err(_) if !has_fail2ban() || !systemd::may_be_active(FAIL2BAN) => return Vec::new(),
        Err(why) => return vec![Problem::unchecked("the jails of fail2ban", why)],
    };
    let banning = jails.filter(|(_, jail)| jail.bans_probe() && service.probe.is_some());
    Vec::from_iter(banning.map(|(name, _)| {
        let remedy = format!("add {} to its ignoreip", PROBE_SOURCES.join(" "));
        risk(
            format!("the jail {name} of fail2ban can ban the probe"),
            remedy,
        )
    }))
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::config::service::VolumeMount;

    use super::*;

    #[test]
    fn settings_mention_a_directory_only_with_whole_components() {
        let mounts = vec![VolumeMount {
            volume: "data".into(),
            point: "/srv/a.b+(c)".into(),
            directories: vec!["/log/pbx".into()],
        }];
        let service = ServiceConfig {
            mounts,
            ..ServiceConfig::default()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_named) in [
            ("/log/pbx", true),
            ("local0.* -/log/pbx/full", true),
            ("file(\"/log/pbx\");", true),
            ("/log/pbx2 /log/pbx* IN_CREATE", true),
            ("- /srv/a.b+(c)/log", true),
            ("/srv/axbbc", false),
            ("/log/pbx2 /log/pbx.log /log/pbx-old/a /log/pbx_b", false),
            ("/var/log/pbx/full", false),
        ] {
            std::fs::write(&file, text).unwrap();
            let settings = [file.path().to_str().unwrap()];
            assert_eq!(is_mentioned(&service, &settings), Ok(is_named), "{text}");
        }
    }

    #[test]
    fn only_the_jails_that_read_the_service_are_restarted() {
        let mounts = vec![VolumeMount {
            volume: "data".into(),
            point: "/srv/x".into(),
            directories: vec!["/log/pbx".into()],
        }];
        let dump = "['set', 'sshd', 'addlogpath', '/log/pbx2/auth', 'head']\n\
                    ['set', 'a', 'addlogpath', '/log/pbx/full', 'head']\n\
                    ['set', 'a', 'ignoreself', False]\n\
                    ['set', 'b', 'addlogpath', '/srv/x/log', 'head']\n\
                    ['set', 'b', 'ignoreself', False]\n\
                    ['set', 'b', 'addignoreip', '::1', '127.0.0.1/8']\n";
        let jails = parse(
            dump,
            &ServiceConfig {
                mounts,
                ..ServiceConfig::default()
            },
        );
        let found = Vec::from_iter(
            jails
                .iter()
                .map(|(name, jail)| (name.as_str(), jail.bans_probe())),
        );
        assert_eq!(found, [("a", true), ("b", false)]);
    }
}
