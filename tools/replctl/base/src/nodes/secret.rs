//! Creates, installs and replaces the cluster's secret. A replacement takes two steps.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::os::fd::AsRawFd;

use nix::sys::memfd::{MFdFlags, memfd_create};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::{IdentityError, issued, replctl, secrets};
use repl_cluster::tls::issued::{Issued, replaces_secret};
use repl_cluster::tls::secret::{Secret, SecretError};

use crate::Failure;
use crate::nodes::private_files::write_text;
use crate::nodes::queries::ask_each;
use crate::nodes::witness_secret::ROLL_IS_FINISHED;
use crate::nodes::{enrolment, witness_secret};
use crate::ui::hidden::Hidden;
use crate::ui::output::print;

/// The limit on input from stdin, well above the length of a witness's certificates.
const INPUT_BYTES_MAX: u64 = 16 << 10;

/// The option or argument with which a command asks for the secret, or reads its input.
pub const FROM_INPUT: &str = "-";

/// Returns the sentence that follows a printed command. In the command, the secret would show in the
/// list of processes, the shell's history and the log of sudo.
pub fn to_paste(secret: &Secret) -> String {
    format!("It asks for the secret. Paste this: {}", secret.text())
}

/// The contents of a secret's file, or an admin's input for it.
pub enum Keys {
    Secret(Secret),
    /// The certificates of a witness that must not have the secret.
    Issued(Vec<Issued>),
}

impl Keys {
    /// Returns the keys that `node` may store.
    fn for_node(self, config: &Config, node: &Node) -> Result<Self, Failure> {
        match self {
            Self::Secret(secret) if replaces_secret(config, node) => {
                Ok(Self::Issued(vec![witness_secret::of(&secret, node)?]))
            }
            keys => Ok(keys),
        }
    }

    /// Creates the secret's file, which must not exist.
    pub fn create_file(&self, config: &Config, node: &Node) -> Result<(), Failure> {
        match self {
            Self::Secret(secret) => write(config, node, std::slice::from_ref(secret), false),
            Self::Issued(all) => write_text(config, node, &Issued::text(all), false),
        }
    }
}

/// The keys that a host will use.
pub struct Chosen {
    pub keys: Keys,
    /// Whether the caller still has to create the file.
    pub is_new: bool,
}

/// Chooses the host's keys: `typed` if given, otherwise the existing ones, otherwise a new secret.
pub fn choose(config: &Config, node: &Node, typed: Option<&str>) -> Result<Chosen, Failure> {
    let typed = typed
        .map(|typed| read_keys(node, Some(typed)))
        .transpose()?;
    let file = config.secret_file(&node.name);
    let different = || {
        failed!(
            "{} contains a different secret: remove the file if no node uses that secret, or omit \
             --secret",
            file.display()
        )
    };
    let chosen = |keys, is_new| Ok(Chosen { keys, is_new });
    if let Some(own) = issued(config, node).map_err(failed)? {
        let is_own = |new: &Issued| own.iter().any(|old| old.has_authority_of(new));
        return match typed.map(|keys| keys.for_node(config, node)).transpose()? {
            Some(Keys::Issued(given)) if !given.iter().any(is_own) => Err(different()),
            _ => chosen(Keys::Issued(own), false),
        };
    }
    let existing = secrets(config, node).map_err(failed)?.unwrap_or_default();
    match (typed, existing.last()) {
        (Some(Keys::Secret(secret)), _) if existing.contains(&secret) => {
            chosen(Keys::Secret(secret), false)
        }
        (Some(_), Some(_)) => Err(different()),
        (Some(keys), None) => chosen(keys.for_node(config, node)?, true),
        (None, Some(newest)) => chosen(Keys::Secret(newest.clone()), false),
        (None, None) if replaces_secret(config, node) => Err(failed!(
            "{} is a witness, and gets only a certificate: run this on a data host first, which \
             prints the command for the witness",
            node.name
        )),
        (None, None) => chosen(Keys::Secret(generate()?), true),
    }
}

/// Prints a new secret. The output is also valid as a secret's file.
pub fn print_new() -> Result<(), Failure> {
    print(&format!("{}\n", generate()?.text())).map(drop)
}

pub fn new(
    config: &Config,
    node: &Node,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Chosen { keys, is_new } = choose(config, node, None)?;
    let file = config.secret_file(&node.name);
    let file = file.display();
    let Keys::Secret(secret) = &keys else {
        bail!("{file} has only a witness's certificate, so run this on a data host");
    };
    let mut begin = format!("{file} already exists and was not changed.");
    if is_new {
        keys.create_file(config, node)?;
        begin = format!("Wrote {file}.");
    }
    // Reload even if the secret exists, because an earlier run may have been interrupted. Print the
    // secret even if the reload fails, because the other hosts need it.
    let reloaded = adjust();
    print(&format!(
        "{begin} {}\nKeep the secret safe: anyone who has it can read and change all data.\n{}",
        steps_for_others(config, "join", secret),
        clear_text(config)
    ))?;
    reloaded
}

/// Returns the steps that give `secret` to the other hosts, with these arguments of `certs`.
fn steps_for_others(config: &Config, arguments: &str, secret: &Secret) -> String {
    let mut text = format!(
        "On every other data host, run as root:\n\n  {} certs {arguments}\n\n{}\n",
        replctl(config),
        to_paste(secret)
    );
    for witness in witness_secret::witnesses(config) {
        let (name, command) = (&witness.name, witness_secret::join_command(config, witness));
        text +=
            &format!("\nThe witness {name} gets only a certificate. Run here:\n\n  {command}\n");
    }
    text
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
    let secret = match read_keys(node, typed)?.for_node(config, node)? {
        Keys::Secret(secret) => secret,
        Keys::Issued(given) => return witness_secret::join(config, node, &given, force, adjust),
    };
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
             `{replctl} certs roll -`. To overwrite it, which disconnects this node from \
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
    if let Some((own, typed)) = issued(config, node).map_err(failed)?.zip(typed) {
        return witness_secret::roll(config, node, own, &read_secret(node, typed)?, adjust);
    }
    let (newest, replctl) = (add(config, node, typed, adjust)?, replctl(config));
    if has_only_one(config, node)? {
        return print(ROLL_IS_FINISHED).map(drop);
    }
    print(&format!(
        "This host now accepts both the old and the new secret. {}\n\
         Create new certificates for NBD clients with `{replctl} certs client NAME`. Then run on \
         every data host:\n\n\
         \x20 {replctl} certs roll --finish\n{}",
        steps_for_others(config, "roll -", &newest),
        match witness_secret::witnesses(config).next() {
            Some(_) =>
                "\nThen repeat the line for the witness, so that it trusts only the new secret.\n",
            None => "",
        }
    ))
    .map(drop)
}

/// Whether this data host accepts just one secret.
pub fn has_only_one(config: &Config, node: &Node) -> Result<bool, Failure> {
    let all = secrets(config, node).map_err(failed)?;
    Ok(all.is_some_and(|all| all.len() == 1))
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
    let wanted = typed.map(|typed| read_secret(node, typed)).transpose()?;
    let is_begun = existing.len() > 1;
    let newest = match (wanted, existing.last()) {
        (Some(wanted), _) if existing.contains(&wanted) => wanted,
        (None, Some(newest)) if is_begun => newest.clone(),
        (Some(_), _) if is_begun => {
            bail!(
                "another change of the secret is in progress: first run `{replctl} certs roll \
                 --finish` on every host. If two hosts have each created a new secret, choose one, \
                 and give it to all hosts that accept it. Then run `{replctl} certs join --force` \
                 with it on the others"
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
    let (count, newest) = match issued(config, node).map_err(failed)? {
        Some(all) => (all.len(), Issued::text(&all[all.len() - 1..])),
        None => {
            let all = secrets(config, node).map_err(failed)?.unwrap_or_default();
            (all.len(), text(config, &all[all.len().saturating_sub(1)..]))
        }
    };
    if count == 0 {
        bail!("there is no secret");
    } else if count == 1 {
        // An earlier run may have been interrupted before the reload.
        adjust()?;
        enrolment::renew(config, node);
        return print("This host has only one secret: there is nothing to finish.\n").map(drop);
    }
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
    let (names, replctl) = (names.join(" and "), replctl(config));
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
                format!(
                    "`{replctl} certs roll` on a data host prints the step for {hosts}. Take it, make \
                     sure that repld runs"
                )
            }
        };
        bail!(
            "{}. Nothing is changed. {remedy} there, and try again. To lock {names} out of the \
             cluster, which stops I/O if the other nodes are no majority, add --force",
            problems.join("; ")
        );
    }
    write_text(config, node, &newest, true)?;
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
    let (issued, others): (Vec<&Node>, Vec<_>) = (unproven.iter().copied())
        .filter(|other| !other.runs_repl_witness())
        .partition(|other| replaces_secret(config, other));
    for witness in issued {
        let (name, line) = (
            &witness.name,
            witness_secret::rejoin_command(config, witness),
        );
        text += &format!("{name} is locked out. To let it in again, run here:\n\n  {line}\n");
    }
    let hosts = Vec::from_iter(others.iter().map(|other| other.name.as_str())).join(" and ");
    if !hosts.is_empty() {
        text += &format!(
            "A host without the new secret is locked out. To let {hosts} in again, run there:\n\n  \
             {replctl} certs join --force\n\n\
             It asks for the secret, which `{replctl} certs new` prints on a data host.\n"
        );
    }
    print(&text).map(drop)
}

/// Returns a copy of the config that uses a secret's file with `text`, and that file in memory.
///
/// The caller must keep the file open. Nothing is written to disk, so an interruption changes
/// nothing.
fn with_only(config: &Config, text: &str) -> io::Result<(Config, File)> {
    let mut file = File::from(memfd_create("secret", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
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
    write_text(config, node, &text(config, secrets), overwrite)
}

fn text(config: &Config, secrets: &[Secret]) -> String {
    let mut text = format!(
        "# The secret of resource {}, the same on every host. Anyone who has it can read and \
         change all data. See replctl certs.\n",
        config.resource
    );
    for secret in secrets {
        text += &format!("{}\n", secret.text());
    }
    text
}

/// Returns the keys in `typed`. Without a value, or with [`FROM_INPUT`], reads them from stdin.
fn read_keys(node: &Node, typed: Option<&str>) -> Result<Keys, Failure> {
    if let Some(typed) = typed.filter(|typed| *typed != FROM_INPUT) {
        return parse(typed).map(Keys::Secret);
    }
    let prompt = "Paste the secret that the first host has printed (it is not shown): ";
    let _hidden =
        Hidden::ask(prompt).map_err(|error| failed!("cannot ask for the secret: {error}"))?;
    let (mut saved, mut input) = (Vec::new(), io::stdin().lock().take(INPUT_BYTES_MAX));
    let unread = |error| failed!("cannot read the secret: {error}");
    // Also accept a whole file, in any supported encoding. Its first line is a comment.
    while input.read_until(b'\n', &mut saved).map_err(unread)? > 0 {
        // In this form of UTF-16, the end of a line has a second byte.
        if saved.starts_with(b"\xff\xfe") {
            input.read_to_end(&mut saved).map_err(unread)?;
        }
        if Issued::is_in(&saved) {
            input.read_to_end(&mut saved).map_err(unread)?;
            let all = Issued::parse(&saved, &node.name);
            return all.map(Keys::Issued).map_err(|why| usage!("{why}"));
        }
        match Secret::parse_file(&saved) {
            Err(SecretError::Empty) => {}
            Err(SecretError::Line { error, .. }) => return Err(no_secret(&error)),
            Err(error) => return Err(no_secret(&error)),
            Ok(mut secrets) => return Ok(Keys::Secret(secrets.swap_remove(0))),
        }
    }
    Err(usage!(
        "no secret was given: paste it, or pass its file on stdin"
    ))
}

fn read_secret(node: &Node, typed: &str) -> Result<Secret, Failure> {
    match read_keys(node, Some(typed))? {
        Keys::Secret(secret) => Ok(secret),
        Keys::Issued(_) => Err(usage!("give a witness's certificate to replctl certs join")),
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
