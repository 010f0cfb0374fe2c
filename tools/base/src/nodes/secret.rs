//! Creates, installs and replaces the cluster's secret. A replacement takes two steps.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::fd::AsRawFd;

use nbd_server::atomic_file;
use nbd_server::config::{Config, Node};
use nbd_server::tls::identity::{IdentityError, replctl, secrets};
use nbd_server::tls::secret::{Secret, SecretError};
use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::Failure;
use crate::nodes::enrolment;
use crate::nodes::queries::ask_each;
use crate::ui::output::print;

/// The limit on input from stdin, well above the length of a secret.
const LINE_BYTES_MAX: u64 = 4096;

/// The secret that a host will use.
pub enum HostSecret {
    /// The secret file already contains the secret.
    Existing(Secret),
    /// The caller still has to write the secret file.
    New(Secret),
}

impl HostSecret {
    pub fn secret(&self) -> &Secret {
        let (Self::Existing(secret) | Self::New(secret)) = self;
        secret
    }
}

/// Chooses the host's secret: `typed` if given, otherwise the existing one, otherwise a new one.
pub fn choose_secret(
    config: &Config,
    node: &Node,
    typed: Option<&str>,
) -> Result<HostSecret, Failure> {
    let existing = secrets(config, node).map_err(failed)?.unwrap_or_default();
    let file = config.secret_file(&node.name);
    match (typed, existing.last()) {
        (Some(typed), Some(_)) => {
            let secret = parse(typed)?;
            if existing.contains(&secret) {
                return Ok(HostSecret::Existing(secret));
            }
            Err(failed!(
                "{} contains a different secret: remove the file if no node uses that secret, or \
                 omit --secret",
                file.display()
            ))
        }
        (Some(typed), None) => parse(typed).map(HostSecret::New),
        (None, Some(newest)) => Ok(HostSecret::Existing(newest.clone())),
        (None, None) => generate().map(HostSecret::New),
    }
}

pub fn new(
    config: &Config,
    node: &Node,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let chosen = choose_secret(config, node, None)?;
    let file = config.secret_file(&node.name);
    let file = file.display();
    let begin = match &chosen {
        HostSecret::Existing(_) => format!("{file} already exists and was not changed."),
        HostSecret::New(secret) => {
            write(config, node, std::slice::from_ref(secret), false)?;
            format!("Wrote {file}.")
        }
    };
    // Reload even if the secret exists, because an earlier run may have been interrupted. Print the
    // secret even if the reload fails, because the other hosts need it.
    let reloaded = adjust();
    print(&format!(
        "{begin} On every other host, run as root:\n\n\
         \x20 {}\n\n\
         Keep the secret safe: anyone who has it can read and change all data.\n\
         {}",
        join_command(config, chosen.secret()),
        clear_text(config)
    ))?;
    reloaded
}

/// Returns the command that installs the secret on another host.
fn join_command(config: &Config, secret: &Secret) -> String {
    format!("{} certs join {}", replctl(config), secret.text())
}

/// Returns the steps that turn off unencrypted connections, or nothing if they are already off.
fn clear_text(config: &Config) -> String {
    if !config.tls.insecure {
        return String::new();
    }
    format!(
        "\nUnencrypted connections are still accepted, because of insecure = true in {}.\n\
         When `{} status` shows \"all connections are encrypted\" on every host,\n\
         remove that line on every host and run `{} adjust`.\n",
        config.file.display(),
        replctl(config),
        replctl(config)
    )
}

pub fn join(
    config: &Config,
    node: &Node,
    typed: Option<&str>,
    force: bool,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let secret = read(typed)?;
    let file = config.secret_file(&node.name);
    // `--force` also replaces a secret file that cannot be read, but no device or disk image.
    let existing = match secrets(config, node) {
        Err(IdentityError::Read { source, .. }) if source.kind() == io::ErrorKind::InvalidInput => {
            bail!("{} is no place for the secret: {source}", file.display())
        }
        Err(_) if force || !file.exists() => Vec::new(),
        existing => existing.map_err(failed)?.unwrap_or_default(),
    };
    if existing.contains(&secret) {
        // An earlier run may have been interrupted before `repld` reloaded the secret.
        adjust()?;
        return print(&format!(
            "{} already contains this secret.\n",
            file.display()
        ))
        .map(drop);
    }
    if !existing.is_empty() && !force {
        bail!(
            "{} contains a different secret. To change the secret of a running cluster, run \
             `{replctl} certs roll SECRET`. To overwrite it, which disconnects this node from \
             peers with the old secret, add --force",
            file.display(),
            replctl = replctl(config)
        );
    }
    write(config, node, &[secret], force)?;
    adjust()?;
    print(&format!(
        "Wrote {}.\n{}",
        file.display(),
        clear_text(config)
    ))
    .map(drop)
}

pub fn roll(
    config: &Config,
    node: &Node,
    typed: Option<&str>,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (newest, replctl) = (add(config, node, typed, adjust)?, replctl(config));
    print(&format!(
        "This host now accepts both the old and the new secret. On every other host, in any \
         order, run as root:\n\n\
         \x20 {replctl} certs roll {}\n\n\
         Create new certificates for NBD clients with `{replctl} certs client NAME`. Then run on \
         every host:\n\n\
         \x20 {replctl} certs roll --finish\n",
        newest.text()
    ))
    .map(drop)
}

/// Makes this host accept a second secret, unless it has one already. Returns that secret.
pub fn add(
    config: &Config,
    node: &Node,
    typed: Option<&str>,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<Secret, Failure> {
    let replctl = replctl(config);
    let mut existing = secrets(config, node).map_err(failed)?.unwrap_or_default();
    if existing.is_empty() {
        bail!("there is no secret to replace; run `{replctl} certs` for the next step");
    }
    let wanted = typed.map(|typed| read(Some(typed))).transpose()?;
    let is_begun = existing.len() > 1;
    let newest = match (wanted, existing.last()) {
        (Some(wanted), _) if existing.contains(&wanted) => wanted,
        (None, Some(newest)) if is_begun => newest.clone(),
        (Some(_), _) if is_begun => {
            bail!(
                "another change of the secret is in progress: first run `{replctl} certs roll \
                 --finish` on every host. If two hosts have each created a new secret, choose one, \
                 and give it to all hosts that accept it. Then run `{replctl} certs join --force \
                 SECRET` with it on the others"
            );
        }
        (wanted, _) => {
            let new = wanted.map_or_else(generate, Ok)?;
            existing.push(new.clone());
            write(config, node, &existing, true)?;
            new
        }
    };
    // Reload even if nothing was written, because an earlier run may have been interrupted.
    adjust()?;
    enrolment::renew(config, node);
    Ok(newest)
}

pub fn finish(
    config: &Config,
    node: &Node,
    force: bool,
    adjust: &dyn Fn() -> Result<(), Failure>,
    answers: &(dyn Fn(&Config, &Node) -> bool + Sync),
) -> Result<(), Failure> {
    let existing = secrets(config, node).map_err(failed)?.unwrap_or_default();
    let newest = match existing.as_slice() {
        [] => bail!("there is no secret"),
        [_] => {
            // An earlier run may have been interrupted before the reload.
            adjust()?;
            enrolment::renew(config, node);
            let text = "This host has only one secret: there is nothing to finish.\n";
            return print(text).map(drop);
        }
        [.., newest] => newest.clone(),
    };
    let others = config.nodes.iter().filter(|other| other.name != node.name);
    let (later, _secret) = with_only(config, &newest).map_err(failed)?;
    if config
        .repl_witness()
        .is_some_and(|witness| !answers(&later, witness))
    {
        // The witness was away when the change began.
        enrolment::renew(config, node);
    }
    // Only a connection made with the new secret alone proves that the other host has it.
    let unproven = ask_each(others, |other| (!answers(&later, other)).then_some(other));
    let unproven = Vec::from_iter(unproven.into_iter().flatten());
    let names: Vec<_> = unproven.iter().map(|other| other.name.as_str()).collect();
    let (names, replctl, secret) = (names.join(" and "), replctl(config), newest.text());
    let hosts = unproven.iter().filter(|other| !other.runs_repl_witness());
    let hosts = Vec::from_iter(hosts.map(|other| other.name.as_str())).join(" and ");
    let witness = unproven.iter().find(|other| other.runs_repl_witness());
    if !unproven.is_empty() && !force {
        let problem = |other: &&Node| {
            let why = if answers(config, other) {
                "does not have the new secret yet"
            } else {
                "does not answer, so it may lack the new secret"
            };
            format!("{} {why}", other.name)
        };
        let problems = ask_each(&unproven, problem);
        let remedy = match hosts.as_str() {
            "" => "Make sure that repl-witness runs".to_owned(),
            hosts => {
                format!("Run `{replctl} certs roll {secret}` on {hosts}, make sure that repld runs")
            }
        };
        bail!(
            "{}. Nothing is changed. {remedy} there, and try again. To lock {names} out of the \
             cluster, which stops I/O if the other nodes are no majority, add --force",
            problems.join("; ")
        );
    }
    write(config, node, std::slice::from_ref(&newest), true)?;
    adjust()?;
    enrolment::renew(config, node);
    let mut text =
        "Removed the old secret from this host. It stays valid on hosts that have not run this \
         command yet.\n"
            .to_owned();
    if let Some(witness) = witness {
        text += &format!(
            "{name} is locked out. To let it in again, run this, and then `{replctl} replace {name}` \
             on the Primary:\n\n  {}\n",
            enrolment::enrol_command(config, witness),
            name = witness.name
        );
    }
    if !hosts.is_empty() {
        text += &format!(
            "A host without the new secret is locked out. To let {hosts} in again, run there:\n\n  \
             {replctl} certs join --force {secret}\n"
        );
    }
    print(&text).map(drop)
}

/// Returns a copy of the config that uses only `secret`, and the memory file that holds the secret.
///
/// The caller must keep the file open. Nothing is written to disk, so an interruption changes
/// nothing.
fn with_only(config: &Config, secret: &Secret) -> io::Result<(Config, File)> {
    let mut file = File::from(memfd_create("secret", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(secret.text().as_bytes())?;
    let mut config = config.clone();
    config.tls.secret = Some(format!("/proc/self/fd/{}", file.as_raw_fd()));
    Ok((config, file))
}

/// Writes the secret file atomically. `secrets` has the newest secret last.
pub fn write(
    config: &Config,
    node: &Node,
    secrets: &[Secret],
    overwrite: bool,
) -> Result<(), Failure> {
    let file = config.secret_file(&node.name);
    let mut text = format!(
        "# The secret of resource {}, the same on every host. Anyone who has it can read and \
         change all data. See replctl certs.\n",
        config.resource
    );
    for secret in secrets {
        text += &format!("{}\n", secret.text());
    }
    atomic_file::write(&file, &text, 0o600, overwrite).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "; run this as root",
            _ => "",
        };
        failed!("cannot write {}: {error}{remedy}", file.display())
    })
}

/// Parses the secret from the argument, or from stdin, where other users cannot see it.
fn read(typed: Option<&str>) -> Result<Secret, Failure> {
    match typed {
        Some("-") | None => {
            if typed.is_none() && io::stdin().is_terminal() {
                crate::text::to_stderr(
                    "Enter the secret that `replctl certs new` printed on another host: ",
                );
                io::stderr().flush().map_err(Failure::Output)?;
            }
            let mut saved = Vec::new();
            let mut input = io::stdin().lock().take(LINE_BYTES_MAX);
            // Also accept a whole secret file, in any supported encoding. Its first line is a
            // comment.
            while input
                .read_until(b'\n', &mut saved)
                .map_err(|error| failed!("cannot read the secret: {error}"))?
                > 0
            {
                match Secret::parse_file(&saved) {
                    Err(SecretError::Empty) => {}
                    Err(SecretError::Line { error, .. }) => return Err(no_secret(&error)),
                    Err(error) => return Err(no_secret(&error)),
                    Ok(mut secrets) => return Ok(secrets.swap_remove(0)),
                }
            }
            Err(usage!("no secret was given"))
        }
        Some(typed) => parse(typed),
    }
}

fn parse(typed: &str) -> Result<Secret, Failure> {
    Secret::parse(typed).map_err(|error| no_secret(&error))
}

fn no_secret(error: &SecretError) -> Failure {
    usage!("the secret is not valid: {error}")
}

fn generate() -> Result<Secret, Failure> {
    Secret::generate()
        .map_err(|error| failed!("cannot get random numbers from the system: {error}"))
}

pub fn failed(error: impl std::fmt::Display) -> Failure {
    failed!("{error}")
}
