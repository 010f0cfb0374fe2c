//! The commands of [`secret`](super::secret) on a witness that keeps only its own certificates.

use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::{IdentityError, issued, replctl, secrets};
use repl_cluster::tls::issued::{self, Issued};
use repl_cluster::tls::secret::Secret;

use super::private_files::write_text;
use crate::Failure;
use crate::ui::output::print;

fn failed(error: IdentityError) -> Failure {
    failed!("{error}")
}

/// Returns the certificates of `witness`, from the secrets of the host of `me`.
pub fn issue(config: &Config, me: &Node, witness: &Node) -> Result<String, Failure> {
    let secrets = secrets(config, me).map_err(failed)?;
    let secrets = secrets
        .ok_or_else(|| failed!("there is no secret: run `{} certs new`", replctl(config)))?;
    let all = secrets.iter().map(|secret| of(secret, witness));
    Ok(Issued::text(&all.collect::<Result<Vec<_>, _>>()?))
}

pub(super) fn of(secret: &Secret, witness: &Node) -> Result<Issued, Failure> {
    Issued::new(secret, &witness.name).map_err(Failure::Failed)
}

/// Returns the witnesses that get certificates in place of the secret.
pub fn witnesses(config: &Config) -> impl Iterator<Item = &Node> {
    let all = config.nodes.iter();
    all.filter(|node| issued::replaces_secret(config, node))
}

/// Returns the line for a data host that runs `command` on `witness`, with its certificates as input.
pub fn send_command(config: &Config, witness: &Node, command: &str) -> String {
    let (replctl, name, host) = (replctl(config), &witness.name, witness.host());
    format!(
        "{replctl} certs witness {name} | ssh {host} {}",
        quoted(command)
    )
}

/// Returns the line for a data host that installs the current certificates of `witness`.
pub fn join_command(config: &Config, witness: &Node) -> String {
    send_command(config, witness, &format!("{} certs join", replctl(config)))
}

/// Like [`join_command`], for a witness that has missed a change of the secret.
pub fn rejoin_command(config: &Config, witness: &Node) -> String {
    send_command(
        config,
        witness,
        &format!("{} certs join --force", replctl(config)),
    )
}

/// Replaces the secret's file by `given`, which must share an authority with it unless forced.
pub(super) fn join(
    config: &Config,
    node: &Node,
    given: &[Issued],
    force: bool,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let file = config.secret_file(&node.name);
    let is_given = |old: &Issued| given.iter().any(|new| new.has_authority_of(old));
    if !force && file.exists() && !present(config, node)?.iter().any(is_given) {
        bail!(
            "{} is from a different secret. To overwrite it, which disconnects this node from \
             peers with the old secret, add --force",
            file.display()
        );
    }
    write_text(config, node, &Issued::text(given), true)?;
    adjust()?;
    let text = format!(
        "Wrote {}. It has this witness's certificate, and no secret.\n",
        file.display()
    );
    print(&text).map(drop)
}

/// Returns the certificates that the node has, or can make from its secrets.
fn present(config: &Config, node: &Node) -> Result<Vec<Issued>, Failure> {
    if let Some(all) = issued(config, node).map_err(failed)? {
        return Ok(all);
    }
    let secrets = secrets(config, node).map_err(failed)?.unwrap_or_default();
    secrets.iter().map(|secret| of(secret, node)).collect()
}

/// The answer to `certs roll` with the only secret that the host has.
pub(super) const ROLL_IS_FINISHED: &str =
    "This host accepts only this secret: there is nothing to replace.\n";

/// Makes the witness accept the authority of a second secret.
pub(super) fn roll(
    config: &Config,
    node: &Node,
    mut all: Vec<Issued>,
    secret: &Secret,
    adjust: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (new, replctl) = (of(secret, node)?, replctl(config));
    if !all.iter().any(|old| old.has_authority_of(&new)) {
        all.push(new);
        write_text(config, node, &Issued::text(&all), true)?;
    }
    adjust()?;
    if all.len() == 1 {
        return print(ROLL_IS_FINISHED).map(drop);
    }
    print(&format!(
        "This witness now accepts both the old and the new secret, and stores neither. Once all hosts \
         do, run on every host:\n\n  {replctl} certs roll --finish\n"
    ))
    .map(drop)
}
