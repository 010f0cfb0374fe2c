//! `fence_repl`: `repl-fence` as a fence agent for Pacemaker (FenceAgentAPI).
//!
//! Pacemaker passes all options, including the action, as `key=value` lines on stdin. An operator
//! can give them on the command line instead.
//!
//! This is a fabric agent, like `fence_scsi`: *off* revokes a node's ability to write, and *on*
//! restores it. The agent does not stop the host, so it has no *reboot*. A hung node may keep a
//! virtual IP until Pacemaker removes it.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::queries::is_new_cluster;
use repl_base::system::host::host_name;
use repl_cluster::admin::Status;
use repl_cluster::config::{Config, DEFAULT_FILE, Node};
use repl_cluster::restart;

use super::{fence, fenced, named, print_text, status, unfence};

/// The program name that selects the agent mode.
pub(super) const NAME: &str = "fence_repl";

const DONE: u8 = 0;
const FAILED: u8 = 1;
/// The exit code of *status* for a fenced node.
const OFF: u8 = 2;

/// The default time-out of *off* and *on*, in seconds.
const TIMEOUT_S_DEFAULT: u64 = 30;

/// The limit on the options read from stdin.
const STDIN_BYTES_MAX: u64 = 64 << 10;

/// The actions that the agent's metadata lists.
const ACTIONS: [&str; 8] = [
    "off",
    "on",
    "status",
    "monitor",
    "list",
    "list-status",
    "validate-all",
    "metadata",
];

/// Normalizes an action's name. Like the fence-agents library, accepts any case and the older
/// names.
fn action(word: &str) -> String {
    let word = word.to_ascii_lowercase();
    match word.as_str() {
        "disable" => "off".into(),
        "enable" => "on".into(),
        "meta-data" => "metadata".into(),
        _ => word,
    }
}

/// The options of one call of the agent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Options {
    pub(super) action: String,
    pub(super) port: Option<String>,
    pub(super) nodename: Option<String>,
    pub(super) config: String,
    pub(super) local_node: Option<String>,
    pub(super) timeout: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            action: "off".into(),
            port: None,
            nodename: None,
            config: DEFAULT_FILE.into(),
            local_node: None,
            timeout: TIMEOUT_S_DEFAULT,
        }
    }
}

impl Options {
    /// Sets one option. Unknown keys are ignored, because Pacemaker passes options meant for other
    /// agents.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), Failure> {
        let text = || Some(value.to_owned()).filter(|v| !v.is_empty());
        match key {
            "action" | "option" => self.action = action(value),
            "port" | "plug" => self.port = text(),
            "nodename" => self.nodename = text(),
            "config" => self.config = text().unwrap_or_else(|| DEFAULT_FILE.into()),
            "local_node" => self.local_node = text(),
            "power_timeout" => {
                let number = value.parse().ok().filter(|n| (1..=86_400).contains(n));
                self.timeout = number
                    .ok_or_else(|| usage!("power_timeout={value} is not a number of seconds"))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Parses the `key=value` lines that Pacemaker writes to stdin.
    pub(super) fn read(&mut self, text: &str) -> Result<(), Failure> {
        for line in text.lines().map(str::trim) {
            if let Some((key, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
                self.set(key.trim(), value.trim())?;
            }
        }
        Ok(())
    }

    /// Parses command-line options, such as `-o off -n pbx-a` or `--action=off --plug pbx-a`.
    pub(super) fn parse(&mut self, args: &[String]) -> Result<(), Failure> {
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let (key, value) = match (arg.split_once('='), arg.get(..2)) {
                // The value is attached to a short option, as in `-ooff` or `-o=off`.
                (_, Some(key @ ("-o" | "-n"))) if arg.len() > 2 => {
                    (key, Some(arg[2..].trim_start_matches('=').to_owned()))
                }
                (Some((key, value)), _) => (key, Some(value.to_owned())),
                (None, _) => (arg.as_str(), None),
            };
            let key = match key {
                "-o" | "--action" => "action",
                "-n" | "--plug" => "port",
                "--config" => "config",
                "--local-node" => "local_node",
                "--power-timeout" => "power_timeout",
                "-h" | "--help" => {
                    self.action = "help".into();
                    continue;
                }
                // Ignoring a bare action would run the default action, which fences the node.
                word if ACTIONS.contains(&action(word).as_str()) => {
                    return Err(usage!("write --action={word}"));
                }
                // Ignore the standard agent options that this agent does not use.
                _ => continue,
            };
            let value = value.or_else(|| args.next().cloned()).unwrap_or_default();
            self.set(key, &value)?;
        }
        Ok(())
    }
}

pub(super) fn main(args: &[OsString]) -> u8 {
    let args: Vec<String> = args
        .iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    match run(&args) {
        Ok(code) => code,
        Err(failure) => {
            eprintln!("{NAME}: {}", failure.line());
            FAILED
        }
    }
}

fn run(args: &[String]) -> Result<u8, Failure> {
    let mut options = Options::default();
    options.parse(args)?;
    if args.is_empty() && !std::io::stdin().is_terminal() {
        let mut text = Vec::new();
        std::io::stdin()
            .take(STDIN_BYTES_MAX)
            .read_to_end(&mut text)
            .map_err(|error| failed!("cannot read from stdin: {error}"))?;
        options.read(&String::from_utf8_lossy(&text))?;
    }
    act(&options)
}

fn act(options: &Options) -> Result<u8, Failure> {
    match options.action.as_str() {
        "metadata" => return print_text(METADATA).map(|()| DONE),
        "help" => return print_text(HELP).map(|()| DONE),
        _ => {}
    }
    let local = options.local_node.clone().map_or_else(host_name, Ok)?;
    let config = match options.action.as_str() {
        "validate-all" => Config::load(options.config.as_ref())?,
        _ => in_use::load(options.config.as_ref(), &local, Renamed::Follow)?,
    };
    let (_, node) = config.node(&local)?;
    match options.action.as_str() {
        "validate-all" => return Ok(DONE),
        "monitor" => return monitor(node).map(|()| DONE),
        "list" | "list-status" => {
            return list(&config, node, options.action == "list-status").map(|()| DONE);
        }
        _ => {}
    }
    let target = options.port.as_ref().or(options.nodename.as_ref());
    let target = target.ok_or_else(|| usage!("no node is given: set port=NAME"))?;
    named(&config, node, target)?;
    match options.action.as_str() {
        "off" => fence(&config, node, target, options.timeout).map(|()| DONE),
        // A new disk has no fences yet, and its nodes refuse to lift one.
        "on" if is_new_cluster(&config, node) => Ok(DONE),
        "on" => unfence(&config, node, target, options.timeout).map(|()| DONE),
        "status" => {
            let off = is_off(status(node)?.as_ref(), target)?;
            Ok(if off { OFF } else { DONE })
        }
        other => Err(usage!("unknown action {other:?}: {}", ACTIONS.join(", "))),
    }
}

/// Fails if the local `repld` does not answer, unless `replctl restart` is replacing it.
fn monitor(node: &Node) -> Result<(), Failure> {
    let is_restarting = || restart::current(&node.run_dir).is_some();
    if is_restarting() {
        return Ok(());
    }
    // A restart may begin while the status is requested.
    let answer = status(node).map(drop);
    answer.or_else(|failure| is_restarting().then_some(()).ok_or(failure))
}

/// Returns whether `target` is fenced. Fails if that is uncertain, as it is without a quorum.
fn is_off(status: &Status, target: &str) -> Result<bool, Failure> {
    if status.quorum != Some(true) {
        bail!(
            "{} has no quorum: the fencing state is unknown",
            status.node
        );
    }
    let known = fenced(status).find(|(name, _)| *name == target);
    known
        .and_then(|(_, fenced)| fenced)
        .ok_or_else(|| failed!("the fencing state of {target} is unknown"))
}

fn list(config: &Config, node: &Node, with_status: bool) -> Result<(), Failure> {
    let known = with_status.then(|| status(node)).transpose()?;
    let mut text = String::new();
    for other in &config.nodes {
        let name = &other.name;
        let state = known.as_ref().map(|s| match is_off(s, name) {
            Ok(true) => ",off",
            Ok(false) => ",on",
            Err(_) => ",unknown",
        });
        text += &format!("{name},{}\n", state.unwrap_or_default());
    }
    print_text(&text)
}

const HELP: &str = "\
fence_repl: repl-fence as a fence agent for Pacemaker

Options come as key=value lines on stdin, or as arguments:
  -o, --action=ACTION     off, on, status, monitor, list, list-status, validate-all, metadata
  -n, --plug=NODE         the node to act on (port)
  --config=FILE           the config file, the same on every node
  --local-node=NODE       the node whose repld is asked [default: this host's name]
  --power-timeout=SECS    how long off and on try
";

/// The agent's description for Pacemaker, `crm` and `pcs`.
const METADATA: &str = include_str!("agent.xml");

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    #[test]
    fn status_answers_for_the_port_and_only_if_it_is_certain() {
        let site = Site::new("abc");
        let repld = site.mock_repld();
        let options = Options {
            action: "status".into(),
            port: Some("pbx-c".into()),
            nodename: Some("pbx-b".into()),
            config: site.save_config().display().to_string(),
            local_node: Some("pbx-a".into()),
            timeout: 1,
        };
        for (quorum, fenced, code) in [
            (Some(true), Some(true), Some(OFF)),
            (Some(true), Some(false), Some(DONE)),
            (Some(true), None, None),
            (Some(false), Some(true), None),
            (None, Some(true), None),
        ] {
            repld.change(|r| (r.quorum, r.peers[1].fenced) = (quorum, fenced));
            assert_eq!(act(&options).ok(), code, "{quorum:?}, {fenced:?}");
        }
    }

    #[test]
    fn a_missing_repld_fails_the_monitor_unless_it_restarts() {
        let site = Site::new("a");
        monitor(site.node()).unwrap_err();
        restart::Restart::new(u64::MAX, false, 3, 1, 1000)
            .write(&site.path("a"))
            .unwrap();
        monitor(site.node()).unwrap();
    }
}
