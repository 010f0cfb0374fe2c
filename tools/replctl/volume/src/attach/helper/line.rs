//! The command line that `mount` gives its helper.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Parser;
use repl_base::Failure;
use repl_cluster::config::DEFAULT_FILE;
use repl_cluster::host::shell::quoted;

const HINT: &str = "run mount -t replicator RESOURCE/VOLUME DIRECTORY";

#[derive(Parser)]
#[command(name = "mount.replicator")]
struct Args {
    /// RESOURCE/VOLUME
    source: String,
    point: PathBuf,
    #[arg(short = 'o')]
    options: Vec<String>,
    #[arg(short = 'f')]
    is_fake: bool,
    #[arg(short = 's', short_aliases = ['n', 'v'], action = clap::ArgAction::Count)]
    _without_effect: u8,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) source: String,
    pub(super) volume: String,
    pub(super) point: PathBuf,
    pub(super) config: PathBuf,
    pub(super) node: Option<String>,
    /// The kind of file system to make on a blank volume.
    pub(super) mkfs: Option<String>,
    pub(super) is_fake: bool,
    /// The options for the file system.
    options: Vec<String>,
    /// The options that repeat this mount.
    lasting: Vec<String>,
}

impl Line {
    pub(super) fn parse(args: &[OsString]) -> Result<Self, Failure> {
        let args = Args::try_parse_from(args).map_err(|_| usage!("{HINT}"))?;
        let lists = args.options.iter().map(String::as_str);
        Self::of(&args.source, &args.point, lists, args.is_fake)
    }

    /// Each of `lists` has options, separated by commas.
    pub(super) fn of<'a>(
        source: &str,
        point: &Path,
        lists: impl IntoIterator<Item = &'a str>,
        is_fake: bool,
    ) -> Result<Self, Failure> {
        // `mount` makes the source a path if the current directory has such a file.
        let mut names = source.rsplit('/').take(2).filter(|name| !name.is_empty());
        let (Some(volume), Some(resource)) = (names.next(), names.next()) else {
            return Err(usage!("{source:?} names no volume of a resource: {HINT}"));
        };
        let all = lists.into_iter().flat_map(|list| list.split(','));
        let mut options = Vec::from_iter(all.filter(|one| !one.is_empty()).map(str::to_owned));
        let is_lasting = |option: &&String| {
            !["mkfs=", "helper="]
                .iter()
                .any(|key| option.starts_with(key))
                && !["rw", "_netdev"].contains(&option.as_str())
        };
        let lasting = options.iter().filter(is_lasting).cloned().collect();
        let mut take = |key: &str| {
            let found = options.extract_if(.., |option| option.starts_with(key));
            found.last().map(|option| option[key.len()..].to_owned())
        };
        let usual = Path::new(DEFAULT_FILE).with_file_name(format!("{resource}.toml"));
        let _ = take("helper=");
        Ok(Self {
            source: format!("{resource}/{volume}"),
            volume: volume.to_owned(),
            config: take("config=").map_or(usual, PathBuf::from),
            node: take("node="),
            mkfs: take("mkfs="),
            point: point.to_owned(),
            is_fake,
            options,
            lasting,
        })
    }

    /// Returns the shell line that repeats this mount on any host, and formats nothing.
    pub(super) fn repetition(&self) -> String {
        let options = match self.lasting.join(",") {
            none if none.is_empty() => none,
            list => format!(" -o {}", quoted(&list)),
        };
        let [source, point] = [&*self.source, &self.point.to_string_lossy()].map(quoted);
        format!("mount -t replicator{options} {source} {point}")
    }

    pub(super) fn is_remount(&self) -> bool {
        self.options.iter().any(|option| option == "remount")
    }

    /// Returns the mount of the file system itself. Its option `helper` makes `umount` run ours.
    pub(super) fn command(&self, device: &Path) -> Command {
        let own = ["_netdev", "helper=replicator"].map(str::to_owned);
        let options = [&self.options[..], &own].concat().join(",");
        let words = ["--internal-only", "--options", &options];
        crate::mount::command(&words, &[device, &self.point])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Line, Failure> {
        Line::parse(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn only_the_options_of_the_file_system_reach_it() {
        let line = parse("m rec/db /srv/db -n -v -o rw,mkfs=xfs,noatime,node=a").unwrap();
        assert_eq!(line.config, Path::new("/etc/replicator/rec.toml"));
        let own = [line.mkfs.as_deref(), line.node.as_deref()];
        assert_eq!((&*line.volume, own), ("db", [Some("xfs"), Some("a")]));
        let command = line.command("/dev/nbd15".as_ref());
        let options = command.get_args().nth(2).unwrap();
        assert_eq!(options, "rw,noatime,_netdev,helper=replicator");
        assert_eq!(
            line.repetition(),
            "mount -t replicator -o noatime,node=a rec/db /srv/db"
        );
    }

    #[test]
    fn a_source_names_a_resource_and_a_volume() {
        assert_eq!(parse("m /srv/pbx/data /a").unwrap().source, "pbx/data");
        for source in ["data", "pbx/", "/data"] {
            assert!(parse(&format!("m {source} /a")).is_err(), "{source}");
        }
    }
}
