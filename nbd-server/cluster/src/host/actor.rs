//! Names the person or the unit behind a process, for the event history.

use nix::unistd::{Uid, User};

use super::lossy;

/// The `loginuid` of a process that belongs to no login.
const NO_LOGIN: u32 = u32::MAX;
/// The options of `replctl` that may precede the verb, and whose value is the next word.
const OPTIONS_WITH_VALUE: [&str; 3] = ["--config", "--node", "--confirm"];

/// Returns a text such as `anna (replctl demote)` or `pacemaker.service (replctl ocf)`. `uid` is
/// the account with which the process runs. Reads `/proc` and the accounts, and may block.
#[must_use]
pub fn of(pid: i32, uid: u32) -> String {
    let account = |uid| match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => user.name,
        _ => format!("uid {uid}"),
    };
    let read = |file: &str| lossy::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    describe(uid, read, account)
}

/// Like [`of`], for this process.
#[must_use]
pub fn own() -> String {
    of(std::process::id().cast_signed(), Uid::effective().as_raw())
}

fn describe(uid: u32, read: impl Fn(&str) -> String, account: impl Fn(u32) -> String) -> String {
    // Unlike the process's account, the login stays the same through sudo and su.
    let login = read("loginuid").trim().parse().ok();
    let person = login.filter(|uid| *uid != NO_LOGIN).map(&account);
    let mut names = Vec::from_iter(person.into_iter().chain(unit_in(&read("cgroup"))));
    if names.is_empty() {
        names.push(account(uid));
    }
    match read("comm").trim() {
        "" => {}
        // The other arguments, and those of other programs, may be secrets.
        name @ "replctl" => names.push(match verb_in(&read("cmdline")) {
            Some(verb) => format!("{name} {verb}"),
            None => name.to_owned(),
        }),
        name => names.push(name.to_owned()),
    }
    let text = match names[1..].join(", ") {
        details if details.is_empty() => names.remove(0),
        details => format!("{} ({details})", names[0]),
    };
    text.replace(char::is_control, "?")
}

/// Returns the system's service in the text of `/proc/PID/cgroup`.
fn unit_in(groups: &str) -> Option<String> {
    let paths = groups
        .lines()
        .filter_map(|line| line.rsplit_once("/system.slice/"));
    let mut names = paths.flat_map(|(_, path)| path.rsplit('/'));
    names
        .find(|name| name.ends_with(".service"))
        .map(str::to_owned)
}

fn verb_in(command_line: &str) -> Option<&str> {
    let mut words = command_line.split('\0').skip(1);
    while let Some(word) = words.next() {
        if OPTIONS_WITH_VALUE.contains(&word) {
            words.next();
        } else if !word.starts_with('-') {
            let is_verb = |c: char| c.is_ascii_lowercase() || c == '-';
            return Some(word).filter(|w| (1..=32).contains(&w.len()) && w.chars().all(is_verb));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_comes_before_a_unit_and_a_unit_before_the_account() {
        const NONE: &str = "4294967295";
        const FAILOVER: &str =
            "0::/system.slice/system-replicator\\x2dfailover.slice/replicator-failover@pbx.service";
        const DESKTOP: &str = "0::/user.slice/user-1000.slice/user@1000.service/app.slice/a.scope";
        #[rustfmt::skip]
        let cases = [
            ("1000", DESKTOP, "replctl --config demote --verbose promote --force", "anna (replctl promote)"),
            (NONE, FAILOVER, "replctl --config=/a auto-failover", "replicator-failover@pbx.service (replctl auto-failover)"),
            (NONE, "1:cpu:/\n0::/system.slice/pacemaker.service", "repl-fence fence b", "pacemaker.service (repl-fence)"),
            ("0", "0::/system.slice/cron.service", "replctl mark x", "root (cron.service, replctl mark)"),
            (NONE, "0::/", "socat password", "root (socat)"),
            (NONE, "0::/", "replctl S3CRET", "root (replctl)"),
            ("", "", "a\x1b[2J", "root (a?[2J)"),
            ("", "", "", "root"),
        ];
        for (login, groups, line, expected) in cases {
            let read = |file: &str| match file {
                "loginuid" => login.to_owned(),
                "cgroup" => format!("{groups}\n"),
                "comm" => format!("{}\n", line.split(' ').next().unwrap()),
                _ => line.replace(' ', "\0"),
            };
            let account = |uid| if uid == 0 { "root" } else { "anna" }.to_owned();
            assert_eq!(describe(0, read, account), expected);
        }
    }
}
