//! Runs commands on the hosts of other nodes, over the admin's own ssh.
//!
//! The cluster's secret must not be enough to act as root, so no such command goes through `repld`.
//! The destination is the node's replication address, and `~/.ssh/config` decides the rest. If that
//! address is out of reach, ssh connects to a spare one, with the same settings and host key.

use std::io::IsTerminal;
use std::process::{Command, Output};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_cluster::admin::lookup::Choice;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use tempfile::TempDir;

use crate::Failure;
use crate::system::programs::{self, ANSWER, CHANGE};

/// The words of `sh` that run the command after them as root.
const AS_ROOT: &str = "$([ $(id -u) = 0 ] || echo sudo -n)";

/// Returns a line that any login shell passes on to `sh`, which runs `script` through `runner`.
///
/// Even in single quotes, tcsh acts on `!` and on the end of a line, and fish on a backslash. So
/// those characters travel as escapes for `printf`.
fn login_line(runner: &str, script: &str) -> String {
    let escaped = String::from_iter(script.chars().map(|c| match c {
        '\'' | '\\' | '!' | '\n' => format!(r"'\\'0{:03o}", u32::from(c)),
        _ => c.to_string(),
    }));
    format!(r#"sh -c 'exec {runner} sh -c "$(printf %b "$1")"' sh '{escaped}'"#)
}

/// Returns the other nodes that have a config file.
pub fn others<'a>(config: &'a Config, me: &'a Node) -> impl Iterator<Item = &'a Node> {
    let has_file = |node: &&Node| node.name != me.name && !node.runs_repl_witness();
    config.nodes.iter().filter(has_file)
}

fn is_here(node: &Node) -> bool {
    node.address.ip().to_canonical().is_loopback()
}

/// A failed login.
struct NoLogin {
    why: String,
    /// Whether the address was out of reach.
    is_cut_off: bool,
}

impl NoLogin {
    /// ssh has one exit code for all its failures.
    fn of_ssh(why: String) -> Self {
        let is_cut_off = why.contains("connect to host") || why.contains("timed out");
        Self { why, is_cut_off }
    }
}

/// A shell on a node's host.
pub struct Login<'a> {
    config: &'a Config,
    pub node: &'a Node,
    is_local: bool,
    /// The host's name for ssh.
    destination: String,
    /// Holds the socket of one connection for all commands, so that ssh asks for a password once.
    sockets: Option<TempDir>,
    /// The options that lead ssh to a spare address.
    detour: Vec<String>,
}

impl<'a> Login<'a> {
    fn new(config: &'a Config, node: &'a Node, is_local: bool) -> Self {
        Self {
            config,
            node,
            is_local,
            destination: node.host(),
            sockets: None,
            detour: Vec::new(),
        }
    }

    /// Logs in on the host of `node`, which may be `me`. Returns the reason if that fails.
    pub fn open(config: &'a Config, me: &Node, node: &'a Node) -> Result<Self, String> {
        Self::open_at(config, me, node, node)
    }

    /// Like [`Self::open`], at the addresses of `place`: the same node in another config.
    pub fn open_at(
        config: &'a Config,
        me: &Node,
        node: &'a Node,
        place: &Node,
    ) -> Result<Self, String> {
        let mut login = Self::new(config, node, node.name == me.name || is_here(node));
        login.destination = place.host();
        if login.is_local {
            return Ok(login);
        }
        // A socket's path must be short, and ssh expands some characters in it.
        login.sockets = tempfile::tempdir_in("/tmp").ok();
        let (mut is_refused, mut reasons) = (false, Vec::new());
        for address in Choice::of(me, place).order(place) {
            login.detour.clear();
            if address != place.address {
                // After a refused login, a spare address would only ask for the password again.
                if is_refused {
                    continue;
                }
                let alias = login
                    .key_name()
                    .map(|name| format!("-oHostKeyAlias={name}"));
                login.detour = vec![format!("-oHostName={}", address.ip().to_canonical())];
                login.detour.extend(alias);
            }
            let Err(failure) = login.connect() else {
                return Ok(login);
            };
            is_refused |= !failure.is_cut_off;
            reasons.push(failure.why);
        }
        Err(reasons.join("; "))
    }

    fn connect(&self) -> Result<(), NoLogin> {
        match programs::finish(&mut self.command(":"), ANSWER) {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => Err(NoLogin::of_ssh(reason(&output))),
            Err(error) => Err(NoLogin {
                is_cut_off: false,
                why: format!("cannot run ssh: {error}"),
            }),
        }
    }

    /// Returns the name under which `known_hosts` has this host.
    fn key_name(&self) -> Option<String> {
        let output = programs::finish(&mut self.ssh(&["-G"]), ANSWER).ok()?;
        key_name_in(&String::from_utf8_lossy(&output.stdout))
    }

    fn ssh(&self, options: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args([
            "-T",
            "-oConnectTimeout=10",
            "-oServerAliveInterval=10",
            "-oLogLevel=ERROR",
        ]);
        if !std::io::stdin().is_terminal() {
            ssh.arg("-oBatchMode=yes");
        }
        if let Some(dir) = &self.sockets {
            ssh.args(["-oControlMaster=auto", "-oControlPersist=120", "-S"])
                .arg(dir.path().join("ssh"));
        }
        ssh.args(&self.detour).args(options);
        ssh.arg("--").arg(&self.destination);
        ssh
    }

    /// Returns the command that runs a script on the host.
    pub fn command(&self, script: &str) -> Command {
        let script = format!("set -e; PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin; {script}");
        let mut command = Command::new("sh");
        if self.is_local {
            command.args(["-c", &script]);
        } else {
            command = self.ssh(&[]);
            command.arg(login_line(AS_ROOT, &script));
        }
        command
    }

    /// Returns the shell words for `replctl` with this node, but without a config file.
    pub fn program(&self) -> String {
        let own = std::env::current_exe().ok().filter(|_| self.is_local);
        let program = own.unwrap_or_else(|| "replctl".into());
        format!(
            "{} --node={}",
            quoted(&program.to_string_lossy()),
            quoted(&self.node.name)
        )
    }

    /// Returns the script for `replctl ARGUMENTS`.
    pub fn replctl(&self, arguments: &[&str]) -> String {
        let file = crate::system::paths::absolute(&self.config.file);
        let arguments = Vec::from_iter(arguments.iter().map(|word| quoted(word))).join(" ");
        format!(
            "{} --config {} {arguments}",
            self.program(),
            quoted(&file.to_string_lossy())
        )
    }

    pub fn failed(&self, why: impl std::fmt::Display) -> Failure {
        failed!("on {}: {why}", self.node.name)
    }

    /// Runs a script to its end, whatever its exit code.
    pub fn attempt(&self, script: &str, input: &[u8]) -> Result<Output, Failure> {
        self.attempt_within(script, input, CHANGE)
    }

    /// Like [`Self::attempt`], with a time limit of its own.
    pub fn attempt_within(
        &self,
        script: &str,
        input: &[u8],
        limit: Duration,
    ) -> Result<Output, Failure> {
        // A shell's start-up files may print something first.
        const START: &str = "-- replctl --\n";
        let mut command = self.command(&format!("echo {}; {script}", START.trim_end()));
        let mut output =
            programs::feed(&mut command, input, limit).map_err(|error| self.failed(error))?;
        let start = output
            .stdout
            .windows(START.len())
            .position(|bytes| bytes == START.as_bytes());
        output
            .stdout
            .drain(..start.map_or(0, |at| at + START.len()));
        Ok(output)
    }

    /// Runs a script that has to succeed, and returns its output.
    pub fn run(&self, script: &str, input: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.attempt(script, input)? {
            output if output.status.success() => Ok(output.stdout),
            output => Err(self.failed(reason(&output))),
        }
    }

    /// Returns whether a condition of the shell holds.
    pub fn holds(&self, condition: &str) -> Result<bool, Failure> {
        Ok(!self
            .run(&format!("if {condition}; then echo yes; fi"), b"")?
            .is_empty())
    }

    /// Runs `replctl` without a time limit, and lets it print its progress. The child holds the
    /// command's lock. Once `check` fails, the child gets SIGTERM, and is still awaited.
    pub fn watch(
        &self,
        arguments: &[&str],
        check: fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut command = self.command(&format!(
            "export {NESTED}={}; exec {}",
            if crate::ui::output::is_brief() {
                BRIEF
            } else {
                "1"
            },
            self.replctl(arguments)
        ));
        let status = programs::lock_as_input().and_then(|input| {
            let mut program = command.stdin(input).spawn()?;
            while program.try_wait()?.is_none() {
                if check().is_err() {
                    kill(Pid::from_raw(program.id().cast_signed()), Signal::SIGTERM)?;
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            program.wait()
        });
        match status.map_err(|error| self.failed(error))?.success() {
            true => Ok(()),
            false => Err(self.failed(format!(
                "replctl {} has failed, as shown above",
                arguments[0]
            ))),
        }
    }
}

impl Drop for Login<'_> {
    fn drop(&mut self) {
        if self.sockets.is_some() {
            let _ = programs::finish(&mut self.ssh(&["-Oexit"]), ANSWER);
        }
    }
}

/// Marks a verb that [`Login::watch`] has started. A released version would refuse an option.
const NESTED: &str = "REPLICATOR_NESTED";

/// The value of that variable if the outer command has short screens.
const BRIEF: &str = "brief";

/// Whether the command that has started this process has short screens. `None` without one.
pub fn is_caller_brief() -> Option<bool> {
    std::env::var_os(NESTED).map(|value| value == BRIEF)
}

/// Whether this process is one step of another command, which also takes the next steps.
pub fn is_nested() -> bool {
    std::env::var_os(NESTED).is_some()
}

/// Reads the output of `ssh -G`.
fn key_name_in(settings: &str) -> Option<String> {
    let pairs = || settings.lines().filter_map(|line| line.split_once(' '));
    let value = |key| Some(pairs().find(|(name, _)| *name == key)?.1);
    Some(match (value("hostkeyalias"), value("port")?) {
        (Some(alias), _) => alias.to_owned(),
        (None, "22") => value("hostname")?.to_owned(),
        (None, port) => format!("[{}]:{port}", value("hostname")?),
    })
}

/// Returns a failed command's message as one line.
pub fn reason(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    match text
        .trim()
        .trim_start_matches("replctl: ")
        .trim_end_matches('.')
    {
        "" => output.status.to_string(),
        text => Vec::from_iter(text.split_whitespace()).join(" "),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_spare_address_is_checked_against_the_key_of_the_usual_name() {
        for (settings, name) in [
            ("hostname 10.0.0.2\nport 22\n", "10.0.0.2"),
            ("hostname b.example\nport 2222\n", "[b.example]:2222"),
            ("hostname 10.0.0.2\nport 2222\nhostkeyalias b\n", "b"),
        ] {
            assert_eq!(super::key_name_in(settings).as_deref(), Some(name));
        }
    }

    /// The situation `adjust-all/login-shells` has tcsh and fish.
    #[test]
    fn a_script_passes_the_login_shell_unchanged() {
        let text = "it's !1 \\n\\\\7 \\c\n\"$HOME\" `id` %s * \u{e9}";
        let line = super::login_line("env", &format!("printf %s {}; exit 7", super::quoted(text)));
        assert!(
            line.starts_with("sh ") && !line.contains(['!', '\n']),
            "{line}"
        );
        for shell in ["sh", "bash"] {
            let output = super::Command::new(shell)
                .args(["-c", &line])
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), text);
            assert_eq!(output.status.code(), Some(7));
        }
    }
}
