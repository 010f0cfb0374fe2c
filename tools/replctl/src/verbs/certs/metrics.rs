//! `replctl certs metrics`: writes the files with which a central Prometheus scrapes the nodes.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::secret::failed;
use repl_base::procedure::rollback::Rollback;
use repl_base::ui::output::print;
use repl_cluster::config::{Config, MetricsListen, Node, TokenHash, decode, is_name};
use repl_cluster::host::bounded;
use repl_cluster::tls::authority::Authority;
use repl_cluster::tls::identity::{replctl, secrets};
use repl_cluster::tls::names::dns_name;

use super::files::write;

const PORT: u16 = 9783;
/// A token that an operator supplies must not be guessable from its hash.
const TOKEN_BYTES_MIN: usize = 32;

pub(super) fn credential(
    config: &Config,
    node: &Node,
    name: &str,
    dir: Option<PathBuf>,
) -> Result<(), Failure> {
    if !is_name(name) {
        return Err(usage!(
            "{name:?} is not a valid name: use letters, digits, '.', '_' or '-', and start with a \
             letter or digit"
        ));
    }
    let authorities = authorities(config, node)?;
    let dir = std::path::absolute(dir.unwrap_or_else(|| name.into())).map_err(failed)?;
    let mut rollback = Rollback::default();
    let hash = token(&mut rollback, &dir.join("token"))?;
    write(
        &mut rollback,
        &dir.join("ca.pem"),
        &authorities,
        0o644,
        true,
    )?;
    rollback.commit();
    print(&instructions(config, node, name, &dir, hash)).map(drop)
}

/// Returns each authority that can have signed a node's certificate, in PEM form.
fn authorities(config: &Config, node: &Node) -> Result<String, Failure> {
    let mut all = String::new();
    if let Some(files) = config.tls.files(&node.name) {
        let shown = files.ca.display();
        let bytes = bounded::read(&files.ca).map_err(|error| failed!("{shown}: {error}"))?;
        all += &certificates_in(&decode(&bytes).map_err(|why| failed!("{shown} {why}"))?);
    }
    for secret in secrets(config, node).map_err(failed)?.unwrap_or_default() {
        all += Authority::of(&secret).map_err(failed)?.pem();
    }
    if all.is_empty() {
        bail!(
            "this cluster has no certificates for TLS: run `{} certs new` first",
            replctl(config)
        );
    }
    Ok(all)
}

/// Leaves out all other sections, because an operator's file may have the authority's key too.
fn certificates_in(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let sections = pem
        .split(BEGIN)
        .skip(1)
        .filter_map(|rest| rest.split_once(END));
    String::from_iter(sections.map(|(body, _)| format!("{BEGIN}{body}{END}\n")))
}

/// Returns the hash of the token in `file`, which is created if it is missing.
fn token(rollback: &mut Rollback, file: &Path) -> Result<TokenHash, Failure> {
    match bounded::text(file) {
        Ok(text) if text.trim().len() >= TOKEN_BYTES_MIN => Ok(TokenHash::of(text.trim())),
        Ok(_) => Err(failed!(
            "{} has fewer than {TOKEN_BYTES_MIN} characters: delete it, and run this command again",
            file.display()
        )),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let token = TokenHash::new_token().map_err(failed)?;
            write(rollback, file, &format!("{token}\n"), 0o600, false)?;
            Ok(TokenHash::of(&token))
        }
        Err(error) => Err(failed!("cannot read {}: {error}", file.display())),
    }
}

fn instructions(config: &Config, node: &Node, name: &str, dir: &Path, hash: TokenHash) -> String {
    let port = node
        .metrics_address()
        .map_or(PORT, |address| address.port());
    let scraped = || config.nodes.iter().filter(|node| !node.runs_repl_witness());
    let mut text = format!(
        "{} contains the token and the authority's certificate. Copy it to /etc/prometheus/{name} \
         on the host of Prometheus, and let only its account read the token.\n\n",
        dir.display()
    );
    if !matches!(node.metrics_listen, Some(MetricsListen::Tls(_, own)) if own == hash) {
        let any = match scraped().any(|node| node.address.is_ipv6()) {
            true => "[::]",
            false => "0.0.0.0",
        };
        text += &format!(
            "Put this into {}, in place of any [metrics] table, and run `{} adjust --all`:\n\n\
             [metrics]\nlisten = \"{any}:{port}\"\ntoken_sha256 = \"{hash}\"\n\n",
            config.file.display(),
            replctl(config)
        );
    }
    text += "Add this below scrape_configs in prometheus.yml. A target can be any address of its host:\n\n";
    // Every kind of certificate has the node's name, and only a job can set the expected name.
    for node in scraped() {
        let (target, server) = (
            SocketAddr::new(node.address.ip(), port),
            dns_name(&node.name),
        );
        text += &format!(
            "  - job_name: \"{name}-{}\"\n\
             \x20   scheme: https\n\
             \x20   authorization: {{credentials_file: \"{name}/token\"}}\n\
             \x20   tls_config: {{ca_file: \"{name}/ca.pem\", server_name: \"{server}\"}}\n\
             \x20   static_configs: [{{targets: [\"{target}\"], labels: {{job: repld, cluster: \"{name}\"}}}}]\n",
            node.name
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_the_file_of_the_authority_is_not_copied() {
        let section = |label| format!("-----BEGIN {label}-----\nAA\n-----END {label}-----\n");
        let (key, certificate) = (section("PRIVATE KEY"), section("CERTIFICATE"));
        let file = [&*key, &certificate, &key, &certificate, &key].concat();
        assert_eq!(certificates_in(&file), certificate.repeat(2));
    }

    #[test]
    fn a_second_run_keeps_the_token_unless_it_is_too_short() {
        let dir = tempfile::tempdir().unwrap();
        let (file, mut rollback) = (dir.path().join("token"), Rollback::default());
        let first = token(&mut rollback, &file).unwrap();
        assert_eq!(token(&mut rollback, &file).unwrap(), first);
        std::fs::write(&file, "secret\n").unwrap();
        token(&mut rollback, &file).unwrap_err();
    }
}
