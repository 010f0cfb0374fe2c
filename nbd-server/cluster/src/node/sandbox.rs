//! Compares the paths of a config with the sandbox of the systemd unit that runs `repld`.
//!
//! A path that works in a shell can be read-only or hidden in the unit; see systemd.exec(5).

pub mod inside;
#[cfg(test)]
mod tests;
pub(crate) mod unit;

use std::path::{Path, PathBuf};

use self::unit::Unit;
use crate::config::{Config, MetricsListen, Node, NodeRole, programs};
use crate::host::mounts::real;
use crate::host::program;

/// Programs that hand mail to the local mail server through its spool directory.
const MAIL_PROGRAMS: [&str; 5] = ["mail", "mailx", "sendmail", "mutt", "s-nail"];

/// The directories that `ProtectHome` hides.
const HOME_DIRS: [&str; 3] = ["/home", "/root", "/run/user"];
/// The directories that `PrivateTmp` hides.
const TMP_DIRS: [&str; 2] = ["/tmp", "/var/tmp"];

/// Whether the shipped unit hides `path` from `repld`.
pub fn may_hide(path: &Path) -> bool {
    let mut hidden = HOME_DIRS.iter().chain(&TMP_DIRS);
    hidden.any(|dir| path.starts_with(dir))
}

/// The access that the unit allows below a directory, from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Write,
    Read,
    /// Only a bind mount makes a path below the directory visible again.
    Hidden,
}

#[derive(Debug)]
struct Rule {
    dir: PathBuf,
    access: Access,
    /// The setting that causes the rule.
    key: &'static str,
}

/// The sandbox of the unit that runs one config file.
#[derive(Debug)]
pub struct Sandbox {
    instance: String,
    unit: Unit,
    rules: Vec<Rule>,
}

impl Sandbox {
    /// Loads the sandbox of the unit that starts `repld` with this config file. Returns `None` if
    /// no installed unit does.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        Self::load(&unit::search_path(), config)
    }

    fn load(dirs: &[PathBuf], config: &Config) -> Option<Self> {
        let file = real(&std::path::absolute(&config.file).ok()?);
        let stem = config.file.file_stem()?.to_str()?;
        [stem, &config.resource].into_iter().find_map(|instance| {
            let unit = Unit::load(dirs, &format!("repld@{instance}.service"))?;
            let names_file = |word: &String| {
                let path = Path::new(word.trim_start_matches("--config="));
                path.is_absolute() && real(path) == file
            };
            unit.list("ExecStart").iter().any(names_file).then(|| Self {
                instance: instance.to_owned(),
                rules: rules(&unit),
                unit,
            })
        })
    }

    /// Returns the unit's name, without `.service`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("repld@{}", self.instance)
    }

    /// Returns one message for each path that `repld` needs and the unit denies. Each message
    /// includes the drop-in that allows the path.
    #[must_use]
    pub fn conflicts(&self, config: &Config, node: &Node) -> Vec<String> {
        let mut read = vec![("config", config.file.clone())];
        match config.tls.files(&node.name) {
            Some(files) => read.extend([files.ca, files.cert, files.key].map(|f| ("[tls]", f))),
            None => read.extend(
                config
                    .tls
                    .secret
                    .iter()
                    .map(|_| ("[tls] secret", config.secret_file(&node.name))),
            ),
        }
        let programs =
            programs::in_config(config).filter(|(key, _)| *key != programs::FAILOVER_KEY);
        read.extend(programs.map(|(key, path)| (key, path.to_owned())));

        let written = written(config, node);
        let written = written
            .iter()
            .filter_map(|(key, path, dir)| self.conflict(key, path, Some(dir)));
        let read = read.iter();
        let read = read.filter_map(|(key, path)| self.conflict(key, path, None));
        written.chain(read).collect()
    }

    /// Explains why a program that sends mail through the local spool fails in the unit.
    #[must_use]
    pub fn mail_conflict(&self, command: &Path) -> Option<String> {
        let text = program::head(command);
        let script = String::from_utf8_lossy(text.strip_prefix(b"#!").unwrap_or_default());
        // systemd-run starts its command outside of the sandbox.
        let lines = script.lines().map(str::trim);
        let lines = lines.filter(|line| !line.starts_with('#') && !line.contains("systemd-run"));
        let commands = lines.flat_map(|line| line.split(['|', ';', '&', '(']));
        let is_keyword = |word: &&str| ["exec", "then", "else", "do", "{"].contains(word);
        let first_words = commands.filter_map(|c| c.split_whitespace().find(|w| !is_keyword(w)));
        let mut names = first_words.chain(command.to_str());
        let mailer =
            names.find(|name| MAIL_PROGRAMS.iter().any(|m| Path::new(name).ends_with(m)))?;

        let mut lines = Vec::new();
        let spools = ["/var/spool/postfix/maildrop", "/var/spool/exim4/input"];
        let is_denied = |dir: &&str| self.rule(Path::new(dir), Access::Write).is_some();
        if spools.iter().all(is_denied) {
            lines.push("ReadWritePaths=/var/spool /var/log -/var/mail".to_owned());
        }
        // Mail servers deliver through set-uid helpers, and Postfix lists the interfaces by
        // netlink.
        if self.unit.is_on("NoNewPrivileges") {
            lines.push("NoNewPrivileges=no".to_owned());
        }
        let families = self.unit.list("RestrictAddressFamilies");
        if !families.is_empty() && !families.iter().any(|family| family == "AF_NETLINK") {
            lines.push("RestrictAddressFamilies=AF_NETLINK".to_owned());
        }
        (!lines.is_empty()).then(|| {
            format!(
                "{} calls {mailer}, which cannot deliver mail from the sandbox of {} \
                 (ProtectSystem, NoNewPrivileges), so nobody is notified; send by SMTP with curl \
                 instead, or {}",
                command.display(),
                self.name(),
                self.drop_in(&lines)
            )
        })
    }

    /// Returns the message for `path` if the unit denies it. `writable_dir` is the directory that
    /// must be writable, or `None` if `path` is only read.
    fn conflict(&self, key: &str, path: &Path, writable_dir: Option<&Path>) -> Option<String> {
        let needed = writable_dir.map_or(Access::Read, |_| Access::Write);
        let rule = self.rule(path, needed)?;
        let mut lines = match (rule.key, rule.access) {
            ("ProtectHome", Access::Hidden) => vec!["ProtectHome=read-only".to_owned()],
            ("PrivateTmp", _) => vec!["PrivateTmp=no".to_owned()],
            ("InaccessiblePaths", _) => vec!["InaccessiblePaths=".to_owned()],
            _ => Vec::new(),
        };
        let mut first = String::new();
        if let Some(dir) = writable_dir {
            // /run is empty after a boot, so systemd has to create the directory.
            match dir.strip_prefix("/run") {
                Ok(below) if below != Path::new("") => {
                    lines.push(format!("RuntimeDirectory={}", word(below)));
                }
                _ => {
                    lines.push(format!("ReadWritePaths={}", word(dir)));
                    if !dir.exists() {
                        first = format!("create {}, ", dir.display());
                    }
                }
            }
        }
        let state = match rule.access {
            Access::Hidden => "hidden",
            Access::Read | Access::Write => "read-only",
        };
        Some(format!(
            "{key} {} is {state} in the sandbox of {} ({}), so repld cannot use it under systemd; \
             {first}{}",
            path.display(),
            self.name(),
            rule.key,
            self.drop_in(&lines)
        ))
    }

    fn drop_in(&self, lines: &[String]) -> String {
        let lines: Vec<_> = lines.iter().map(|line| format!("`{line}`")).collect();
        format!(
            "run `systemctl edit {}`, add {} under [Service], and restart the unit",
            self.name(),
            lines.join(" and ")
        )
    }

    /// Returns the rule that denies the needed access to a path. The rule for the deepest directory
    /// applies.
    fn rule(&self, path: &Path, needed: Access) -> Option<&Rule> {
        let path = real(&std::path::absolute(path).ok()?);
        let above = || self.rules.iter().filter(|rule| path.starts_with(&rule.dir));
        let depth = |rule: &&Rule| (rule.dir.components().count(), rule.access);
        let is_bound = above().any(|rule| rule.key.starts_with("Bind"));
        let hidden = above().find(|rule| rule.access == Access::Hidden && !is_bound);
        let rule = hidden.or_else(|| above().max_by_key(depth));
        rule.filter(|rule| rule.access > needed)
    }
}

/// Returns the config key of each path that `repld` writes to, the path, and the directory that has
/// to be writable for it.
fn written(config: &Config, node: &Node) -> Vec<(&'static str, PathBuf, PathBuf)> {
    let dir = |key, path: &Path| (key, path.to_owned(), real(path));
    let file = |key, path: PathBuf| {
        let parent = real(&path).parent().unwrap_or(&path).to_owned();
        (key, path, parent)
    };
    let mut written = vec![
        dir("data_dir", &node.data_dir),
        dir("run_dir", &node.run_dir),
    ];
    if node.role == NodeRole::Data {
        let stores = config
            .volumes
            .iter()
            .map(|v| file("store", node.store_path(v)));
        let undo = config
            .undo_file(node)
            .map(|undo| dir("undo_dir", undo.dir()));
        let disks = stores
            .chain([file("journal", node.journal_path())])
            .chain(undo);
        written.extend(disks.filter(|(_, _, parent)| *parent != real(&node.data_dir)));
    }
    if let Some(MetricsListen::Unix(socket)) = &node.metrics_listen {
        written.push(file("[metrics] socket", socket.clone()));
    }
    written
}

/// Writes a path as one word of a unit file.
fn word(path: &Path) -> String {
    match path.display().to_string().replace('%', "%%") {
        text if text.contains([' ', '\'']) => format!("\"{text}\""),
        text => text,
    }
}

fn rules(unit: &Unit) -> Vec<Rule> {
    let mut rules = Vec::new();
    let mut add = |key, access, dirs: &[&str]| {
        let dirs = dirs.iter().map(|dir| real(Path::new(dir)));
        rules.extend(dirs.map(|dir| Rule { dir, access, key }));
    };
    let (system, home) = ("ProtectSystem", "ProtectHome");
    match unit.value(system) {
        "strict" => {
            add(system, Access::Read, &["/"]);
            add(system, Access::Write, &["/dev", "/proc", "/sys"]);
        }
        "full" => add(system, Access::Read, &["/usr", "/boot", "/efi", "/etc"]),
        _ if unit.is_on(system) => add(system, Access::Read, &["/usr", "/boot", "/efi"]),
        _ => {}
    }
    if unit.is_on(home) || unit.value(home) == "tmpfs" {
        add(home, Access::Hidden, &HOME_DIRS);
    } else if unit.value(home) == "read-only" {
        add(home, Access::Read, &HOME_DIRS);
    }
    if unit.is_on("PrivateTmp") || unit.value("PrivateTmp") == "disconnected" {
        add("PrivateTmp", Access::Hidden, &TMP_DIRS);
    }
    for (key, access, base) in [
        ("ReadWritePaths", Access::Write, ""),
        ("ReadWriteDirectories", Access::Write, ""),
        ("BindPaths", Access::Write, ""),
        ("ReadOnlyPaths", Access::Read, ""),
        ("BindReadOnlyPaths", Access::Read, ""),
        ("InaccessiblePaths", Access::Hidden, ""),
        ("RuntimeDirectory", Access::Write, "/run/"),
        ("StateDirectory", Access::Write, "/var/lib/"),
        ("CacheDirectory", Access::Write, "/var/cache/"),
        ("LogsDirectory", Access::Write, "/var/log/"),
    ] {
        for word in unit.list(key) {
            let word = word.trim_start_matches(['-', '+']);
            // A bind mount is written SOURCE:DESTINATION.
            let dir = word.split(':').nth(1).filter(|_| key.starts_with("Bind"));
            add(key, access, &[&format!("{base}{}", dir.unwrap_or(word))]);
        }
    }
    rules
}
