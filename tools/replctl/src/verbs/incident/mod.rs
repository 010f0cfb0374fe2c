//! `replctl incident`: collects the state of all hosts in one archive without secrets.
//!
//! No file of a host is copied. `config` and `journal` keep only what they know to be harmless. Our
//! own messages can still quote another program, so each host also removes its `secrets` from every
//! text, with `filter`. The secrets never leave their host.

mod config;
mod filter;
mod host;
mod journal;
mod secrets;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use repl_base::Failure;
use repl_base::nodes::events::{self, History};
use repl_base::nodes::queries::ask_each;
use repl_base::nodes::ssh::{self, Login};
use repl_base::ui::help::ago;
use repl_base::ui::output::{print, to_json};
use repl_cluster::admin::timestamp;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::{bounded, durable};
use serde_json::Value;

use self::host::Host;

/// The time limit for the part of another host, in which each program has a limit of its own.
const HOST_LIMIT: Duration = Duration::from_secs(600);
/// The most events in `events.json`. The newest ones stay.
const EVENTS_MAX: usize = 20_000;
/// The file that says what the archive lacks.
const MISSING: &str = "missing.txt";

#[derive(Debug, Args)]
pub(crate) struct IncidentArgs {
    /// The archive, which must not exist yet [default: RESOURCE-incident-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Collect the events and the logs from this time on: 12h, 7days, or a UTC time such as
    /// 2026-01-31T22:00:00Z
    #[arg(long, value_name = "TIME", value_parser = ago, default_value = "2days")]
    since: SystemTime,
    /// Print this host's files as JSON, for the host that writes the archive
    #[arg(long, hide = true, conflicts_with = "file")]
    part: bool,
    /// Remove this host's secrets from the files on stdin, and print them
    #[arg(long, hide = true, conflicts_with_all = ["file", "part"])]
    filter: bool,
}

/// The contents of files by their paths. A string is a text, and any other value is JSON.
type Files = BTreeMap<String, Value>;

/// Words the histories as `replctl events` does.
type Sentences = fn(&[History<'_>], SystemTime) -> String;

/// `name` is the node of this host. The config file may be broken.
pub(crate) fn run(
    config_file: &Path,
    name: &str,
    args: &IncidentArgs,
    sentences: Sentences,
) -> Result<(), Failure> {
    let host = Host::find(config_file, name)?;
    let filter = secrets::of(&host)?;
    if args.part || args.filter {
        let files = match args.part {
            true => host.files(args.since),
            false => bounded::rest_of(io::stdin())
                .and_then(|json| Ok(serde_json::from_slice(&json)?))
                .map_err(|error| failed!("cannot read the files from stdin: {error}"))?,
        };
        // `print` would escape some characters in a way that JSON lacks.
        let json = to_json(&filter.files(files), false)? + "\n";
        return io::stdout()
            .write_all(json.as_bytes())
            .map_err(Failure::Output);
    }
    let time = timestamp(SystemTime::now()).replace(['-', ':'], "");
    let directory = format!("{}-incident-{}Z", host.resource(), &time[..15]);
    let default = || format!("{directory}.tar.gz").into();
    let archive: PathBuf = args.file.clone().unwrap_or_else(default);
    if archive.symlink_metadata().is_ok() {
        bail!("{} exists already; name another file", archive.display());
    }
    let mut files = Files::new();
    add_host(&mut files, name, host.files(args.since));
    let files = match host.node() {
        Some((config, me)) => with_cluster(&host, (config, me), files, args.since, sentences),
        None => {
            let why = "the other hosts, the status and the events: the config cannot be read, so \
                       run replctl incident on another host too";
            note_missing(&mut files, why);
            files
        }
    };
    let files = filter.files(files);
    pack(&directory, &files)
        .and_then(|bytes| durable::write(&archive, &bytes, 0o600, false))
        .map_err(|error| {
            failed!(
                "cannot write {}: {error}; name another file",
                archive.display()
            )
        })?;
    let missing = files.get(MISSING).and_then(Value::as_str);
    for line in missing.unwrap_or_default().lines() {
        eprintln!("replctl: warning: the archive lacks {line}");
    }
    print(&format!("{}\n", archive.display())).map(drop)
}

/// Adds a host's files. Another host cannot choose their paths.
fn add_host(files: &mut Files, name: &str, mut part: Files) {
    for file in host::FILES {
        files.extend(
            part.remove(file)
                .map(|content| (format!("{name}/{file}"), content)),
        );
    }
}

fn note_missing(files: &mut Files, what: &str) {
    let before = files.get(MISSING).and_then(Value::as_str);
    let text = format!(
        "{}{}\n",
        before.unwrap_or_default(),
        repl_base::text::line(what)
    );
    files.insert(MISSING.to_owned(), text.into());
}

/// Adds the verdict, the events and the other hosts, and removes the secrets of those hosts.
fn with_cluster(
    host: &Host<'_>,
    (config, me): (&Config, &Node),
    mut files: Files,
    since: SystemTime,
    sentences: Sentences,
) -> Files {
    let status = host.output_of(&["status", "--all", "--verbose"]);
    files.insert("status.txt".to_owned(), status.into());
    files.extend(
        host.json_of(&["status", "--all", "--json"])
            .map(|json| ("status.json".to_owned(), json)),
    );
    // One after the other, because ssh may ask for a password.
    let others = ssh::others(config, me);
    let logins = Vec::from_iter(others.map(|node| (node, Login::open(config, me, node))));
    let histories = events::of_all(config, me, |node| {
        let found = logins.iter().find(|(other, _)| other.name == node.name);
        let login = found.and_then(|(_, login)| login.as_ref().ok());
        events::over_ssh(login.ok_or("no login")?)
    });
    for (node, events) in &histories {
        if let Err(why) = events {
            note_missing(&mut files, &format!("the events of {}: {why}", node.name));
        }
    }
    let merged = events::merged(&histories, since);
    let newest = serde_json::to_value(&merged[merged.len().saturating_sub(EVENTS_MAX)..]);
    files.extend(newest.map(|json| ("events.json".to_owned(), json)));
    files.insert("events.txt".to_owned(), sentences(&histories, since).into());

    let since = timestamp(since);
    let parts = ask_each(&logins, |(_, login)| {
        let login = login.as_ref().map_err(|why| format!("no login: {why}"))?;
        ask(login, &["incident", "--part", "--since", &since], b"").map(|part| (login, part))
    });
    let mut filters = Vec::new();
    for ((Node { name, role, .. }, _), part) in logins.iter().zip(parts) {
        match part {
            Ok((login, part)) => {
                add_host(&mut files, name, part);
                // A witness must not get the logs of the data hosts.
                filters.extend((*role == NodeRole::Data).then_some(login));
            }
            Err(why) => {
                let what = format!("the checks, logs, versions and config of {name}");
                note_missing(
                    &mut files,
                    &format!("{what}: {why}; run replctl incident there too"),
                );
            }
        }
    }
    // A host's message can reach the status and the logs of the others.
    for login in filters {
        let input = serde_json::to_vec(&files).unwrap_or_default();
        match ask(login, &["incident", "--filter"], &input) {
            Ok(filtered) if filtered.keys().eq(files.keys()) => files = filtered,
            answer => {
                let (name, why) = (&login.node.name, answer.err().unwrap_or_default());
                let what = format!("a search for the secrets of {name} outside its own directory");
                note_missing(&mut files, &format!("{what}: {why}"));
            }
        }
    }
    files
}

fn ask(login: &Login<'_>, arguments: &[&str], input: &[u8]) -> Result<Files, String> {
    let output = login.attempt_within(&login.replctl(arguments), input, HOST_LIMIT);
    match output.map_err(|failure| failure.line())? {
        output if !output.status.success() => Err(ssh::reason(&output)),
        output => serde_json::from_slice(&output.stdout)
            .map_err(|_| "its answer cannot be read".to_owned()),
    }
}

fn pack(directory: &str, files: &Files) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, content) in files {
        let mut bytes = Vec::new();
        match content {
            Value::String(text) => write!(bytes, "{}", repl_base::text::lines(text))?,
            json => writeln!(bytes, "{json:#}")?,
        }
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("{directory}/{path}"), bytes.as_slice())?;
    }
    archive.into_inner()?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_host_adds_only_the_known_files_to_its_own_directory() {
        let part = ["check.txt", "../../etc/cron.d/x", "pbx.secret"];
        let mut files = Files::new();
        add_host(
            &mut files,
            "b",
            part.map(|name| (name.to_owned(), "".into())).into(),
        );
        assert_eq!(Vec::from_iter(files.keys()), ["b/check.txt"]);
    }
}
