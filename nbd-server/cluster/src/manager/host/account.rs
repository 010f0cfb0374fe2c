//! Runs the programs of a phone server or a database with that server's account.
//!
//! These programs obey settings and answers that the account can change, so root must not run them.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::process::Command;

use nix::unistd::{Uid, User, geteuid};
use servers::{Account, Owner, Profile, Runner};

fn find(account: &Account, runner: &Runner) -> Option<Uid> {
    let file = |owner: &Owner| match *owner {
        Owner::Socket(path) => fs::symlink_metadata(path)
            .ok()
            .filter(|file| file.file_type().is_socket()),
        Owner::ClientSettings(path) => fs::metadata(path).ok(),
        Owner::NotRoot(path) => fs::symlink_metadata(path)
            .ok()
            .filter(|file| file.uid() != 0),
    };
    let found = runner.owners.iter().find_map(file);
    let named = || Some(User::from_name(account.name).ok()??.uid);
    found.map(|file| file.uid().into()).or_else(named)
}

/// Returns the account of a server, if this host has one.
#[must_use]
pub fn of_server(profile: &Profile) -> Option<Uid> {
    let account = profile.account.as_ref()?;
    find(account, account.runners.first()?)
}

/// Returns the account of the server to which `program` belongs, if this host has one.
#[must_use]
pub fn of(program: &str) -> Option<Uid> {
    let (account, runner) = servers::runner(program)?;
    find(account, runner)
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
