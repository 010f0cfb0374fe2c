//! Reads the versions and local files that must be equal on all hosts of a service.
//!
//! The lists are fixed, so that a query cannot make this host run a program or read another file.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use sha2::{Digest, Sha256};

use crate::admin::inventory::{Kind, Query, Traits};
use crate::host::{account, child, settings};

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most files that are read below one path of [`Software::settings`].
const SETTINGS_MAX: usize = 48;
/// The most files that are listed below one path of [`Software::media`].
const MEDIA_MAX: usize = 50_000;
const CRONTABS: [&str; 2] = ["/var/spool/cron/crontabs", "/var/spool/cron"];

struct Software {
    /// The entry applies if a unit's name begins with one of these.
    units: &'static [&'static str],
    /// A program, and the option with which it prints its version.
    program: Option<[&'static str; 2]>,
    /// Text files, and directories of them.
    settings: &'static [&'static str],
    /// Directories of which only the names and sizes of the files count.
    media: &'static [&'static str],
}

const ANY: Software = Software {
    units: &[""],
    program: None,
    settings: &[],
    media: &[],
};

const SOFTWARE: [Software; 7] = [
    Software {
        settings: &[
            "/etc/odbc.ini",
            "/etc/odbcinst.ini",
            "/etc/crontab",
            "/etc/cron.d",
            "/etc/fail2ban/jail.local",
            "/etc/fail2ban/jail.d",
        ],
        ..ANY
    },
    Software {
        units: &["asterisk", "freepbx"],
        program: Some(["asterisk", "-V"]),
        settings: &[
            "/etc/default/asterisk",
            "/etc/sysconfig/asterisk",
            "/etc/logrotate.d/asterisk",
            "/etc/freepbx.conf",
            "/etc/amportal.conf",
        ],
        media: &[
            "/usr/share/asterisk/sounds",
            "/usr/share/asterisk/moh",
            "/usr/share/asterisk/keys",
        ],
    },
    Software {
        units: &["freepbx"],
        program: Some(["php", "-v"]),
        ..ANY
    },
    Software {
        units: &["mariadb", "mysql"],
        program: Some(["mariadbd", "--version"]),
        settings: &[
            "/etc/mysql/my.cnf",
            "/etc/mysql/conf.d",
            "/etc/mysql/mariadb.conf.d",
            "/etc/my.cnf",
            "/etc/my.cnf.d",
        ],
        ..ANY
    },
    Software {
        units: &["postgresql"],
        program: Some(["psql", "--version"]),
        ..ANY
    },
    Software {
        units: &["freeswitch"],
        program: Some(["freeswitch", "-version"]),
        ..ANY
    },
    Software {
        units: &["apache2", "httpd"],
        settings: &[
            "/etc/apache2/envvars",
            "/etc/apache2/sites-enabled",
            "/etc/httpd/conf.d",
        ],
        ..ANY
    },
];

/// Returns this host's traits for the units and accounts of the query.
pub(super) fn read(query: &Query) -> Traits {
    let mut traits = Traits::default();
    let users = query
        .accounts
        .iter()
        .filter(|a| a.kind == Kind::User && !a.name.contains('/'));
    let mut settings =
        Vec::from_iter(users.flat_map(|user| CRONTABS.map(|dir| Path::new(dir).join(&user.name))));
    let is_used = |start: &&str| query.units.iter().any(|unit| unit.starts_with(start));
    for software in SOFTWARE.iter().filter(|s| s.units.iter().any(is_used)) {
        if let Some([program, option]) = software.program {
            traits
                .versions
                .extend(version(program, option).map(|found| (program.to_owned(), found)));
        }
        settings.extend(
            software
                .settings
                .iter()
                .flat_map(|path| files(path, SETTINGS_MAX)),
        );
        for dir in software.media {
            let line =
                |file: &PathBuf| Some(format!("{file:?} {}", file.symlink_metadata().ok()?.len()));
            let lines = Vec::from_iter(files(dir, MEDIA_MAX).iter().filter_map(line));
            traits
                .files
                .extend(digest(&lines.join("\n")).map(|sum| (format!("{dir}/"), sum)));
        }
    }
    for file in settings {
        if let Ok(text) = settings::read(&file, FILE_BYTES_MAX) {
            let sum = digest(&text);
            traits
                .files
                .extend(sum.map(|sum| (file.display().to_string(), sum)));
        }
    }
    traits
}

/// Returns the first paths at or below `root` that are no directories, in a fixed order.
fn files(root: &str, count_max: usize) -> Vec<PathBuf> {
    let (mut open, mut found) = (vec![PathBuf::from(root)], Vec::new());
    while let Some(path) = open.pop().filter(|_| found.len() < count_max) {
        if path.symlink_metadata().is_ok_and(|file| file.is_dir()) {
            open.extend(
                fs::read_dir(path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path()),
            );
            open.sort();
        } else {
            found.push(path);
        }
    }
    found
}

/// Returns a checksum of the lines that have an effect, if there are any. The comments of a crontab
/// have its date.
fn digest(text: &str) -> Option<String> {
    let lines = text.lines().map(str::trim);
    let lines =
        Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])));
    let sum = Sha256::digest(lines.join("\n"));
    (!lines.is_empty()).then(|| sum[..8].iter().map(|byte| format!("{byte:02x}")).collect())
}

fn version(program: &str, option: &str) -> Option<String> {
    let mut command = account::command(program);
    command
        .arg(option)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null());
    let mut running = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    child::finish(&mut running, VERSION_TIMEOUT, || false).ok()?;
    // A child of the program may keep the pipe open.
    let (mut pipe, mut bytes) = (running.stdout?, [0; 1024]);
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).ok()?;
    let length = pipe.read(&mut bytes).ok()?;
    let output = String::from_utf8_lossy(&bytes[..length]);
    let mut words = output.split_whitespace();
    words
        .find(|word| word.contains(|c: char| c.is_ascii_digit()))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_with_an_effect_are_compared() {
        assert_eq!(digest("# Monday\n\na = 1\r\n"), digest("; Friday\n a = 1"));
        assert_ne!(digest("a = 1"), digest("a = 2"));
        assert_eq!(digest("# nothing\n"), None);
    }
}
