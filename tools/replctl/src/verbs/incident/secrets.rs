//! Reads every place on this host that can hold a secret, so that the filter knows them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::private_files;
use repl_base::nodes::queries::ask_each;
use repl_base::system::processes;
use repl_cluster::admin::Code;
use repl_cluster::config::Config;
use repl_cluster::config::keys::SECTIONS;
use repl_cluster::host::threads::within;
use repl_cluster::host::{bounded, lossy};
use repl_cluster::node::pacemaker::cib_file;

use super::config;
use super::filter::{Filter, Words, is_secret_name, parts_of};
use super::host::Host;

/// The time limit for one file, which may be on a mount that waits for its quorum.
const READ_LIMIT: Duration = Duration::from_secs(10);
/// The most files that are read in one round.
const FILES_MAX: usize = 512;

/// Fails if the user may not read one of the files, because its secret could then stay in a log.
pub(super) fn of(host: &Host<'_>) -> Result<Filter, Failure> {
    let texts = Vec::from_iter([&host.text].into_iter().chain(&host.running_text));
    let configs = Vec::from_iter(texts.iter().map(|text| config::shown(host.file, text)));
    let mut words = Words::default();
    Code::ALL.iter().for_each(|code| words.allow(code.entry()));
    for key in SECTIONS.iter().flat_map(|section| section.keys) {
        words.allow(&format!("{} {} {}", key.name, key.about, key.values()));
    }
    words.allow(&format!("{} {}", host.name, host.file.display()));
    configs.iter().for_each(|shown| words.allow(&shown.text));

    let withheld = configs.iter().flat_map(|shown| &shown.withheld);
    for line in withheld.clone().filter(|line| line.contains(' ')) {
        words.forbid(line.trim_start_matches("command:").trim());
    }
    let beside = ["provider.env", "restic.env"].map(|name| host.file.with_file_name(name));
    let mut files = BTreeSet::from(beside);
    files.insert(host.file.with_extension("secret"));
    files.extend(
        host.node()
            .into_iter()
            .flat_map(|(config, node)| private_files::all(config, node)),
    );
    for text in texts.into_iter().chain(withheld) {
        words.suspect(text);
        let paths = parts_of(text).filter(|part| part.starts_with('/'));
        files.extend(paths.map(|path| PathBuf::from(path.replace("%n", host.name))));
    }
    let mut variables = [environments(), pacemaker_parameters()].concat();
    for text in read_all(&files)? {
        words.suspect(&text);
        variables.extend(assignments(text.lines()));
    }
    let mut named = BTreeSet::new();
    for (name, value) in variables
        .iter()
        .filter(|(name, _)| !name.ends_with("OLDPWD") && name != "PWD")
    {
        if value.contains("://") {
            words.suspect(value);
        } else if is_secret_name(name) {
            words.forbid(value);
            // Such as RESTIC_PASSWORD_FILE.
            named.extend(value.starts_with('/').then(|| PathBuf::from(value)));
        }
    }
    for text in read_all(&named)? {
        words.forbid(text.trim());
        words.suspect(&text);
    }
    words.into_filter()
}

/// Returns the contents of those paths that are small files with text.
fn read_all(files: &BTreeSet<PathBuf>) -> Result<Vec<String>, Failure> {
    let read = |path: &Path| {
        let own = path.to_owned();
        match within(READ_LIMIT, move || bounded::read_within(&own, 1)).and_then(|bytes| bytes) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(failed!(
                "permission denied on {}, whose secrets must be kept out of the archive: run this \
                 as root, for example with sudo",
                path.display()
            )),
            bytes => Ok(bytes.ok().and_then(|bytes| Config::text(&bytes))),
        }
    };
    let texts = ask_each(files.iter().take(FILES_MAX), |path| read(path));
    texts.into_iter().filter_map(Result::transpose).collect()
}

/// Reads lines such as `export TOKEN="abc"`.
fn assignments<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<(String, String)> {
    let pairs = lines.filter_map(|line| line.split_once('='));
    let owned = |(name, value): (&str, &str)| {
        let value = value.trim().trim_matches(['"', '\'']);
        (name.trim().to_owned(), value.to_owned())
    };
    pairs.map(owned).collect()
}

/// Returns the variables of our processes, including this one. Their hooks may inherit them.
fn environments() -> Vec<(String, String)> {
    let is_ours = |pid: &i32| processes::name(*pid).is_some_and(|name| name.starts_with("repl"));
    let texts = ask_each(processes::all().filter(is_ours).take(FILES_MAX), |pid| {
        within(READ_LIMIT, move || processes::read(pid, "environ").ok())
    });
    let texts = Vec::from_iter(texts.into_iter().flatten().flatten());
    assignments(texts.iter().flat_map(|text| text.split('\0')))
}

/// Returns the parameters of Pacemaker's resources, such as the password of a fence device.
fn pacemaker_parameters() -> Vec<(String, String)> {
    let text = lossy::read(cib_file()).unwrap_or_default();
    let Ok(cib) = repl_base::xml::parse(&text) else {
        return Vec::new();
    };
    let pairs = cib.descendants().filter_map(|element| {
        Some((
            element.attribute("name")?.to_owned(),
            element.attribute("value")?.to_owned(),
        ))
    });
    pairs.collect()
}
