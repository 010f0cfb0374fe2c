//! Finds the programs beside `repld` that run with an older config than the file has.
//!
//! Each of them publishes the config that it was started with. So the result does not depend on who
//! has reloaded `repld`, or on whether that command was interrupted.

use repl_base::system::systemd::{self, Property};
use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::config::{Config, Node};
use repl_cluster::node::running;
use repl_failover as failover;
use repl_service::uncopied::Uncopied;

pub(crate) const NEW_DATA: &str = "[service] has a new mount or directory";
pub(crate) const BAD_PROBE: &str = "the new probe would end the calls";

/// Lets other processes see the config of this one.
pub fn publish_config(config: &Config, node: &Node) {
    if let Ok(bytes) = Config::read(&config.file) {
        running::publish(&node.name, &bytes);
    }
}

/// The step that makes `auto-failover` use the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// A replacement in place, which `adjust` does.
    Reload,
    /// `replctl protect`. A start would fail without the new file system or directory.
    Protect,
    /// An edit of the file. Its new probe fails for this reason, and would restart the service.
    CorrectProbe(String),
}

impl Remedy {
    /// Returns the line of an `adjust` that leaves this step to the operator.
    pub fn line(&self, node: &Node) -> Line {
        let why = self.advice(node);
        Line::left(format!("auto-failover keeps its old settings: {why}")).means(match self {
            Self::Reload => Meaning::Other,
            Self::Protect => Meaning::NewData,
            Self::CorrectProbe(_) => Meaning::BadProbe { why },
        })
    }

    pub fn advice(&self, node: &Node) -> String {
        let adjust = format!("run replctl adjust on {}", node.name);
        match self {
            Self::Reload => adjust,
            Self::Protect => format!(
                "{NEW_DATA}, so run replctl adjust --all; or run replctl protect on the active host, and then on the others"
            ),
            Self::CorrectProbe(why) => {
                format!("{BAD_PROBE} ({why}), so correct it and run replctl adjust --all")
            }
        }
    }
}

/// Returns the running `auto-failover` if it lacks changes of `file` that need no restart of `repld`.
pub fn supervisor(file: &Config, node: &Node) -> Option<(failover::Running, Remedy)> {
    let supervisor = failover::Running::find(node)?;
    let runs = running::published(supervisor.pid()?, &file.file, &node.name)?;
    // After an interrupted `protect`, the supervisor has the new section, but not its data.
    let uncopied = Uncopied::load(node);
    let mut mounts = file.service.iter().flat_map(|service| &service.mounts);
    let remedy = match mounts.any(|mount| uncopied.concerns(mount)) {
        true => Remedy::Protect,
        false => remedy(&runs, file, &node.name)?,
    };
    let services = runs.service.as_ref().zip(file.service.as_ref());
    let changed = services.filter(|(old, new)| old.probe != new.probe);
    let fault = changed.and_then(|(_, new)| failover::probe_fault(node, new));
    Some((supervisor, fault.map_or(remedy, Remedy::CorrectProbe)))
}

fn remedy(runs: &Config, file: &Config, name: &str) -> Option<Remedy> {
    let run_dir = |config: &Config| config.node(name).ok().map(|(_, node)| node.run_dir.clone());
    let services = runs.service.as_ref().zip(file.service.as_ref());
    // `repld` keeps these until its restart, and both programs must agree on them.
    if run_dir(runs) != run_dir(file) || services.is_none() && runs.failover != file.failover {
        return None;
    }
    if has_new_data(runs, file) {
        return Some(Remedy::Protect);
    }
    (!has_same_cluster(runs, file) || runs.provider() != file.provider()).then_some(Remedy::Reload)
}

/// Whether `new` gives the service of `old` a further mount or directory.
pub(crate) fn has_new_data(old: &Config, new: &Config) -> bool {
    let services = old.service.as_ref().zip(new.service.as_ref());
    services.is_some_and(|(old, new)| {
        new.mounts.iter().any(|new| {
            let old = old.mounts.iter().find(|old| old.volume == new.volume);
            old.is_none_or(|old| new.directories.iter().any(|d| !old.directories.contains(d)))
        })
    })
}

/// Whether both configs have the same service, and reach the same nodes in the same way.
fn has_same_cluster(a: &Config, b: &Config) -> bool {
    a.has_same_nodes(b) && (&a.tls, &a.service, &a.failover) == (&b.tls, &b.service, &b.failover)
}

/// Whether both configs give node `name` the same `[web]`.
pub fn has_same_page(a: &Config, b: &Config, name: &str) -> bool {
    let address = |config: &Config| config.node(name).ok().and_then(|(_, node)| node.web_listen);
    (&a.web, address(a)) == (&b.web, address(b))
}

fn page_property(file: &Config, name: Property) -> Option<String> {
    systemd::value(name, &systemd::web_unit(file)?).ok()
}

/// Returns the config of the web page's unit, once that listens.
pub fn page_config(file: &Config, node: &Node) -> Option<Config> {
    let pid = page_property(file, Property::MainPID)?.parse().ok()?;
    running::published(pid, &file.file, &node.name)
}

/// Whether the web page's unit lacks changes of `file`, or keeps failing.
pub fn is_page_outdated(file: &Config, node: &Node) -> bool {
    match page_config(file, node) {
        Some(runs) => !has_same_page(&runs, file, &node.name) || !has_same_cluster(&runs, file),
        None => {
            file.web.is_some()
                && page_property(file, Property::SubState).as_deref() == Some("auto-restart")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "resource = 'pbx'\n[journal]\nsize = '64MiB'\n\
        [[volume]]\nname = 'db'\nsize = '64MiB'\n\
        [[node]]\nname = 'a'\naddress = '127.0.0.1:1'\ndata_dir = '/d'\nrun_dir = '/r'\n";

    #[test]
    fn only_a_change_that_can_apply_now_reloads_the_supervisor() {
        let declared = "[service]\nmount = { db = '/srv/pbx' }\ndirectories = ['/opt/x', '/opt/y']";
        let scripted = "[failover]\ncommand = '/serve'";
        let (reload, protect) = (Some(&Remedy::Reload), Some(&Remedy::Protect));
        for (service, from, to, expected) in [
            (declared, "64MiB", "96MiB", None),
            (declared, ":1'", ":2'", reload),
            (declared, "mount", "prefer = 'a'\nmount", reload),
            (declared, ", '/opt/y'", "", reload),
            (declared, "/opt/y", "/opt/z", protect),
            (
                declared,
                "/r'\n[service]",
                "/s'\n[service]\nprefer = 'a'",
                None,
            ),
            (declared, declared, "", None),
            (scripted, ":1'", ":2'", reload),
            (scripted, "command", "start_delay_ms = 5\ncommand", None),
        ] {
            let old = format!("{NODE}{service}");
            let parse = |text: &str| Config::parse("/pbx.toml".as_ref(), text).unwrap();
            let found = remedy(&parse(&old), &parse(&old.replace(from, to)), "a");
            assert_eq!(found.as_ref(), expected, "{from} becomes {to}");
        }
    }
}
