//! Reads `replctl status --all` as a script and as a person would.

use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

use integration::BOUND;
pub(crate) use repl_cluster::admin::Health;
use serde_json::Value;

use crate::Outcome;
use crate::machine::Machine;
use crate::plan::Node;
use crate::site::{LEASE_MS, Site};

/// How long the nodes may take to notice a silent fault. A connection ends after three leases.
pub(crate) const NOTICE: Duration = Duration::from_millis(4 * LEASE_MS);
/// The pause between two queries.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Verdict {
    /// The host on which the verdict was read.
    pub(crate) seen_on: Node,
    pub(crate) health: Health,
    pub(crate) serves: Option<Node>,
    pub(crate) may_fail: u64,
    pub(crate) may_stop: Vec<Node>,
    pub(crate) causes: Vec<Cause>,
    /// The nodes that did not answer.
    pub(crate) silent: Vec<Node>,
    healthy: Vec<Node>,
    /// The verdict's words, for the trace.
    pub(crate) text: String,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Cause {
    pub(crate) code: String,
    pub(crate) node: Option<Node>,
    pub(crate) advice: Vec<Advice>,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Advice {
    pub(crate) host: Node,
    /// A shell line, or `None` for work that no command does.
    pub(crate) command: Option<String>,
    pub(crate) can_lose: bool,
}

impl Verdict {
    /// Returns whether both predict and advise the same. Their words may differ, as in a progress
    /// report.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        (self.health, self.serves, self.may_fail) == (other.health, other.serves, other.may_fail)
            && (&self.may_stop, &self.causes) == (&other.may_stop, &other.causes)
    }

    /// Returns whether `node` answered, and calls itself healthy.
    pub(crate) fn has_healthy(&self, node: Node) -> bool {
        self.healthy.contains(&node)
    }

    pub(crate) fn advice(&self) -> impl Iterator<Item = &Advice> {
        self.causes.iter().flat_map(|cause| &cause.advice)
    }
}

pub(crate) fn read(site: &Site, host: Node) -> Outcome<Verdict> {
    let done = site.machine(host).run("replctl status --all --json");
    let json = serde_json::from_str(&done.stdout).ok();
    json.and_then(|json| parse(site, host, &json))
        .ok_or_else(|| format!("status --all on {host} has no valid verdict: {done:?}"))
}

fn parse(site: &Site, seen_on: Node, json: &Value) -> Option<Verdict> {
    let node = |name: &Value| site.layout.nodes().iter().copied().find(|n| name == n);
    let optional_node = |name: &Value| match name {
        Value::Null => Some(None),
        name => node(name).map(Some),
    };
    let verdict = &json["verdict"];
    let mut text = verdict["summary"].as_str()?.to_owned();
    let may_stop = verdict["may_stop"].as_array()?.iter().map(node);
    let may_stop: Vec<_> = may_stop.collect::<Option<_>>()?;
    text += &format!(" (may stop: {})", may_stop.join(" "));
    let mut causes = Vec::new();
    for cause in verdict["causes"].as_array()? {
        let code = cause["code"].as_str()?.to_owned();
        text += &format!("\n{code}: {}", cause["text"].as_str()?);
        let mut advice = Vec::new();
        for item in cause["advice"].as_array()? {
            let (host, command) = (node(&item["host"])?, item["command"].as_str());
            let loses = item["loses"].as_str();
            text += &match command {
                Some(command) => format!("\n  {host}# {command}"),
                None => format!("\n  {host}: {}", item["text"].as_str()?),
            };
            text.extend(loses.map(|loss| format!("  [loses {loss}]")));
            advice.push(Advice {
                host,
                command: command.map(str::to_owned),
                can_lose: loses.is_some(),
            });
        }
        let node = optional_node(&cause["node"])?;
        causes.push(Cause { code, node, advice });
    }
    let answers = json["nodes"].as_array()?;
    let nodes_with = |health: Value| {
        let answers = answers.iter().filter(|a| a["status"]["health"] == health);
        answers.filter_map(|a| node(&a["node"])).collect()
    };
    Some(Verdict {
        seen_on,
        health: serde_json::from_value(verdict["health"].clone()).ok()?,
        serves: optional_node(&verdict["serves"])?,
        may_fail: verdict["may_fail"].as_u64().unwrap_or(0),
        may_stop,
        causes,
        silent: nodes_with(Value::Null),
        healthy: nodes_with("ok".into()),
        text,
    })
}

/// Waits until the first host reports `health`.
pub(crate) fn await_health(site: &Site, health: Health) -> Outcome {
    let start = Instant::now();
    loop {
        let verdict = read(site, site.layout.hosts()[0])?;
        if verdict.health == health {
            return Ok(());
        }
        if start.elapsed() > BOUND {
            return Err(format!("without any fault: {}", verdict.text));
        }
        std::thread::sleep(PAUSE / 2);
    }
}

/// Returns what `replctl status --all` shows on a terminal, where it wraps long lines.
pub(crate) fn screen(machine: &Machine, options: &str) -> String {
    let terminal = nix::pty::openpty(None, None).expect("a terminal");
    let mut command = machine.shell(&format!("replctl status --all {options} 2>&1"));
    let mut child = command.stdout(terminal.slave).spawn().expect("nsenter");
    drop(command);
    let mut bytes = Vec::new();
    // A terminal reports its end as an error.
    let _ = File::from(terminal.master).read_to_end(&mut bytes);
    child.wait().expect("a child");
    String::from_utf8_lossy(&bytes).replace('\r', "")
}
