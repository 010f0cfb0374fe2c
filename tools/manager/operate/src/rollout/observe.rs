//! Logs in on the hosts, and collects their [`Facts`]. Nothing here changes a host.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, reports_of, service_view};
use repl_base::nodes::ssh::{self, Login, reason};
use repl_base::system::systemd;
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::{Connection, ExitCode, Membership, Status};
use repl_cluster::config::history::History;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::node::running;

use super::companions::{self, Companion};
use super::facts::{Answer, Facts, Host, Primary, Task, task_path};
use super::plan::{Target, directories_beyond};
use super::remote_file::{RemoteFile, word};
use super::step::failover_unit;
use super::{Request, outcome};

/// The logins of one run.
pub(super) struct Hosts<'a> {
    pub(super) config: &'a Config,
    pub(super) me: &'a Node,
    /// This host comes first.
    logins: Vec<Login<'a>>,
    unreached: BTreeMap<String, String>,
}

impl<'a> Hosts<'a> {
    pub(super) fn log_in(config: &'a Config, me: &'a Node) -> Result<Self, Failure> {
        let runs = Config::parse(&config.file, &loaded(config, me));
        let mut logins = vec![Login::open(config, me, me).map_err(Failure::Failed)?];
        let mut unreached = BTreeMap::new();
        // One after the other, because each login may ask for a password.
        for node in ssh::others(config, me) {
            match log_in(config, runs.as_ref().unwrap_or(config), me, node) {
                Ok(login) => logins.push(login),
                Err(why) => drop(unreached.insert(node.name.clone(), why)),
            }
        }
        Ok(Self {
            config,
            me,
            logins,
            unreached,
        })
    }

    pub(super) fn login(&self, name: &str) -> Result<&Login<'a>, Failure> {
        let login = self.logins.iter().find(|login| login.node.name == name);
        login.ok_or_else(|| Failure::Failed(format!("there is no login on {name}")))
    }

    /// Returns the hosts with a login.
    pub(super) fn names(&self) -> Vec<&str> {
        self.logins.iter().map(|login| &*login.node.name).collect()
    }

    /// Returns the recorded tasks. A host that has stopped answering is left to its own rescue.
    pub(super) fn tasks(&self) -> Vec<(String, Task)> {
        let task = |login: &Login<'_>| Some((login.node.name.clone(), self.task(login).ok()??));
        self.logins.iter().filter_map(task).collect()
    }

    fn task(&self, login: &Login<'_>) -> Result<Option<Task>, Failure> {
        let text = RemoteFile::read(login, task_path(self.config, login.node))?.text();
        let mut tasks = [Task::Copy, Task::Join, Task::Create].into_iter();
        Ok(tasks.find(|task| text.as_deref() == Some(task.name())))
    }

    pub(super) fn observe(&self, request: &Request) -> Result<Facts, Failure> {
        let (config, me) = (self.config, self.me);
        let (loaded, orders) = (
            loaded(config, me),
            service_view(me).and_then(|view| view.orders),
        );
        let mut facts = Facts {
            loaded_with_change: with_change(request, &loaded),
            loaded,
            mode: config
                .file
                .metadata()
                .map_or(0o600, |file| file.mode() & 0o644),
            unreached: self.unreached.clone(),
            is_in_maintenance: orders.iter().any(|orders| orders.maintenance.is_on),
            is_stopped: orders.iter().any(|orders| orders.stopped.is_on),
            ..Facts::default()
        };
        let runs = facts.running(config);
        for login in &self.logins {
            facts.hosts.push(self.host(login, request, &runs)?);
        }
        let data = runs.nodes.iter().filter(|node| node.role == NodeRole::Data);
        let reports = reports_of(&runs, me, data);
        let paths = |report: &Status| (report.node.clone(), report.paths.clone());
        facts.paths = reports.iter().map(paths).collect();
        facts.primary = primary_among(&reports, |report| report).map(primary);

        // The hosts must judge the text that they would get, which depends on their files.
        let text = Target::of(&facts, request).text;
        let target = Config::parse(&config.file, &text)?;
        let checks = ask_each(facts.hosts.iter_mut().zip(&self.logins), |(host, login)| {
            let file = target.undo_file(target.node(&host.name)?.1);
            let report = reports.iter().find(|report| report.node == host.name);
            let undo = report.and_then(|report| report.undo.as_ref());
            let lost = undo.and_then(|undo| undo.lost_by(file.as_ref(), Clock::system().now()));
            host.loses_points = lost.is_some();
            host.answer = answer(login, &host.file, &text, &self.names())?;
            Ok(())
        });
        checks.into_iter().collect::<Result<(), Failure>>()?;
        Ok(facts)
    }

    fn host(&self, login: &Login<'_>, request: &Request, runs: &Config) -> Result<Host, Failure> {
        let (config, me, node) = (self.config, self.me, login.node);
        let unit_is = |state: &str, unit: Option<String>| {
            unit.map_or(Ok(false), |unit| {
                login.holds(&format!("systemctl -q {state} {}", quoted(&unit)))
            })
        };
        let file = RemoteFile::read(login, config.file.clone())?;
        let mut host = Host {
            name: node.name.clone(),
            file_with_change: file.text().and_then(|text| with_change(request, &text)),
            file,
            history_file: RemoteFile::read(login, History::path(&config.file))?,
            task: self.task(login)?,
            host_name: String::from_utf8_lossy(&login.run("uname -n", b"")?)
                .trim()
                .to_owned(),
            has_node: login.holds(&format!("[ -e {} ]", word(&node.meta_path())))?,
            is_supervised: unit_is("is-active", failover_unit(config))?,
            has_backup_timer: unit_is("is-enabled", systemd::backup_timer(config))?,
            ..Host::default()
        };
        // A look at the other directories could hang, on a volume without a quorum.
        for dir in directories_beyond(config, runs) {
            let path = word(&PathBuf::from_iter(dir.components()));
            let is_unfit =
                format!(r#"d={path}; [ -e "$d" ] && [ "$(cd "$d" && pwd -P)" != "$d" ]"#);
            if node.role == NodeRole::Data && login.holds(&is_unfit)? {
                host.unfit_directories.push(dir);
            }
        }
        if node.name != me.name && request.only.is_none() {
            let pair = |ours: Companion| {
                RemoteFile::read(login, ours.path.clone()).map(|theirs| (ours, theirs))
            };
            host.companions = companions::of(config, me, node)
                .into_iter()
                .map(pair)
                .collect::<Result<_, _>>()?;
            let secret = companions::secret(config, me, node).filter(|_| !host.has_node);
            host.secret = secret.map(pair).transpose()?;
        }
        Ok(host)
    }
}

fn with_change(request: &Request, text: &str) -> Option<String> {
    request
        .only
        .as_ref()?
        .applied(&request.config.file, text)
        .ok()
}

/// Returns the config of this host's `repld`, or else that of its file.
fn loaded(config: &Config, me: &Node) -> String {
    let pid = Client::connect_to(me)
        .ok()
        .and_then(|client| client.process().ok());
    let file = || Config::text(&Config::read(&config.file).unwrap_or_default()).unwrap_or_default();
    pid.and_then(|pid| running::published_text(pid, &me.name))
        .unwrap_or_else(file)
}

fn primary(report: &Status) -> Primary {
    let members = report.peers.iter().filter(|peer| {
        peer.connection == Connection::Connected && peer.membership == Some(Membership::Member)
    });
    Primary {
        name: report.node.clone(),
        volumes: report
            .volumes
            .iter()
            .map(|volume| volume.name.clone())
            .collect(),
        members: members
            .map(|peer| &peer.name)
            .chain([&report.node])
            .cloned()
            .collect(),
    }
}

/// Lets the host's own `replctl` and `repld` judge the config, so that an older version refuses the
/// keys that it lacks.
fn answer(
    login: &Login<'_>,
    file: &RemoteFile,
    text: &str,
    hosts: &[&str],
) -> Result<Answer, Failure> {
    let script = match file.text().as_deref() == Some(text) {
        true => outcome::ask(&login.replctl(&["adjust", "--dry-run"]), hosts),
        false => format!(
            r#"d=$(mktemp -d); trap 'rm -r "$d"' EXIT; cd "$d"; cat > new.toml
            {} --config new.toml adjust --dry-run"#,
            outcome::ask(&login.program(), hosts)
        ),
    };
    let output = login.attempt(&script, text.as_bytes())?;
    let why = reason(&output).replace("new.toml", "the new config");
    let why = why.trim_end_matches("; nothing is changed").to_owned();
    Ok(match output.status.code() {
        Some(0) => Answer::Preview(outcome::read(&output.stdout)),
        Some(code) if code == i32::from(u8::from(ExitCode::Unreachable)) => Answer::RepldIsStopped,
        Some(127) => Answer::NotInstalled(why),
        _ => Answer::Refused(why),
    })
}

/// Logs in at the node's new addresses, or else at those of the config that `runs`. Without a common
/// address the node has moved, and an old one may lead to another machine.
fn log_in<'a>(
    config: &'a Config,
    runs: &Config,
    me: &Node,
    node: &'a Node,
) -> Result<Login<'a>, String> {
    Login::open(config, me, node).or_else(|why| {
        let old = runs.node(&node.name).ok().map(|(_, old)| old);
        let has_common = |old: &&Node| old.addresses().any(|a| node.addresses().any(|b| a == b));
        match old
            .filter(has_common)
            .filter(|old| old.addresses().ne(node.addresses()))
        {
            Some(old) => Login::open_at(config, me, node, old).map_err(|_| why),
            None => Err(why),
        }
    })
}
