//! Runs the programs of a phone server or a database with that server's account.
//!
//! These programs obey settings and answers that the account can change, so root must not run them.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::process::Command;

use nix::unistd::{Uid, User, geteuid};

const ASTERISK_SOCKET: &str = "/run/asterisk/asterisk.ctl";
/// `fs_cli` takes its password from one of these files, and reads no file of FreeSWITCH.
const FS_CLI_SETTINGS: [&str; 2] = ["/root/.fs_cli_conf", "/etc/fs_cli.conf"];

/// Returns the first owner of the settings that is not root, or else the usual account.
fn owner(settings: &[&str], usual: &str) -> Option<Uid> {
    let files = settings.iter().flat_map(fs::symlink_metadata);
    let found = files.map(|file| file.uid()).find(|uid| *uid != 0);
    let named = || Some(User::from_name(usual).ok()??.uid);
    found.map(Uid::from_raw).or_else(named)
}

/// Returns the account of the server to which `program` belongs, if this host has one.
#[must_use]
pub fn of(program: &str) -> Option<Uid> {
    match program {
        // Only the account that runs the server may use its socket. That can be root.
        "asterisk" => match fs::symlink_metadata(ASTERISK_SOCKET) {
            Ok(socket) if socket.file_type().is_socket() => Some(socket.uid().into()),
            _ => owner(&["/etc/asterisk", "/etc/asterisk/asterisk.conf"], program),
        },
        "fs_cli" => match FS_CLI_SETTINGS.iter().flat_map(fs::metadata).next() {
            Some(settings) => Some(settings.uid().into()),
            None => of("freeswitch"),
        },
        "freeswitch" => owner(&["/etc/freeswitch"], program),
        "sqlite3" => owner(
            &["/var/lib/freeswitch", "/var/lib/freeswitch/db"],
            "freeswitch",
        ),
        "mariadb" | "mariadbd" | "my_print_defaults" => owner(&["/etc/mysql"], "mysql"),
        "psql" | "postgres" | "pg_conftool" => owner(&["/etc/postgresql"], "postgres"),
        _ if program.ends_with("/bin/postgres") => of("postgres"),
        _ => None,
    }
}

/// Returns a command that runs `program` with the account [`of`] its server.
#[must_use]
pub fn command(program: &str) -> Command {
    command_at(program, program)
}

/// Like [`command`], for a `program` that is run under another `path`.
pub(crate) fn command_at(program: &str, path: &str) -> Command {
    match of(program).filter(|uid| geteuid().is_root() && !uid.is_root()) {
        Some(uid) => command_as(uid, path),
        None => Command::new(path),
    }
}

pub(crate) fn command_as(uid: Uid, program: &str) -> Command {
    const NO_GROUP: &str = "--regid=65534";
    // A program that shares root's terminal can type commands into it.
    let words: &[&str] = match File::open("/dev/tty") {
        Ok(_) => &["setsid", "--wait", "setpriv"],
        Err(_) => &["setpriv"],
    };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(format!("--reuid={uid}"));
    command.env_clear().current_dir("/");
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    match User::from_uid(uid) {
        Ok(Some(user)) => command
            .args([&format!("--regid={}", user.gid), "--init-groups"])
            .env("USER", user.name),
        _ => command.args([NO_GROUP, "--clear-groups"]),
    };
    command.args(["--inh-caps=-all", "--pdeathsig=KILL", "--", program]);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_keeps_neither_the_rights_nor_the_environment_of_root() {
        let line = "echo $(id -u) $(id -G) $PWD $HOME $(grep ^CapEff /proc/self/status)";
        let mut shell = command_as(54321.into(), "sh");
        let ended = shell.args(["-c", line]).output().unwrap();
        let expected = match geteuid().is_root() {
            true => "54321 65534 / CapEff: 0000000000000000\n",
            false => "",
        };
        assert_eq!(String::from_utf8_lossy(&ended.stdout), expected);
    }
}
