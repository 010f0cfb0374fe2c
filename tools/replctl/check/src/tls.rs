//! Checks the secret or the certificates that encrypt TCP connections.

use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use repl_base::nodes::{private_files, witness_secret};
use repl_base::ui::explain::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::{Identity, IdentityError, replctl, secrets};
use repl_cluster::tls::issued::replaces_secret;

use crate::host::Outcome;

/// Like [`check`], but the secret may still be missing: `certs join` needs the installed config.
pub(super) fn before_installing(config: &Config, node: &Node) -> Vec<Outcome> {
    match Identity::load(config, node) {
        Err(error @ IdentityError::Missing { .. }) => {
            vec![Err(Problem::warning(Code::NoSecret, error.to_string()))]
        }
        _ => check(config, node),
    }
}

pub(super) fn check(config: &Config, node: &Node) -> Vec<Outcome> {
    let mut findings = Vec::new();
    let identity = match Identity::load(config, node) {
        Ok(identity) => identity,
        Err(error) => {
            let code = match error {
                IdentityError::Missing { .. } => Code::NoSecret,
                _ => Code::BadCertificate,
            };
            let problem = Problem::failure(code, error.to_string());
            return vec![Err(match error {
                IdentityError::Secret { .. } => {
                    problem.fix("copy that file from another data host")
                }
                _ => problem,
            })];
        }
    };
    if let Some(identity) = &identity {
        let fingerprints = identity.fingerprints().join(", ");
        let text = format!(
            "connections are encrypted; the fingerprint is {fingerprints}, and must be the same \
             on every host"
        );
        findings.push(Ok(text));
        if config.tls.files(&node.name).is_none() && identity.fingerprints().len() > 1 {
            let seen = "this host still trusts the old secret";
            let remedy = format!(
                "when all hosts have the new one, run {} certs roll --finish",
                replctl(config)
            );
            findings.push(Err(Problem::warning(Code::OpenSecret, seen).fix(remedy)));
        }
        if let Some(text) = identity
            .expires()
            .and_then(|end| end.warning(SystemTime::now()))
        {
            findings.push(Err(Problem::warning(Code::CertificateEnds, text)));
        }
    }
    if config.tls.insecure && node.network_address().is_some() {
        let (effect, remedy) = match identity {
            Some(_) => (
                "unencrypted connections are also accepted",
                "remove that line once replctl status --verbose shows that all connections are \
                 encrypted",
            ),
            None => (
                "anyone who can reach the replication addresses can read and write all data",
                "run replctl certs new, or use a private network for the nodes",
            ),
        };
        let problem = Problem::warning(Code::NoTls, format!("insecure = true: {effect}"));
        findings.push(Err(problem.fix(remedy)));
    }
    if replaces_secret(config, node) && secrets(config, node).is_ok_and(|all| all.is_some()) {
        let seen =
            "this witness has the secret, which opens all data, and needs only a certificate";
        let remedy = format!(
            "on a data host, run {}; the witness keeps its vote. If you do not trust this host, then \
             replace the secret with {} certs roll --all",
            witness_secret::join_command(config, node),
            replctl(config)
        );
        findings.push(Err(Problem::warning(Code::OpenSecret, seen).fix(remedy)));
    }
    for file in private_files::all(config, node) {
        let mode = std::fs::metadata(&file).map_or(0, |file| file.permissions().mode());
        // A group may read the config, but no key.
        if mode & if file == config.file { 0o007 } else { 0o077 } != 0 {
            let seen = format!("other users have access to {}", file.display());
            let remedy = format!("run chmod 600 {}", file.display());
            findings.push(Err(Problem::warning(Code::OpenSecret, seen).fix(remedy)));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_secret_has_a_step() {
        let site = repl_testing::Site::new("a");
        std::fs::write(site.path("pbx.secret"), "").unwrap();
        let problem = check(&site.config, site.node()).remove(0).unwrap_err();
        assert_eq!(problem.remedy(), "copy that file from another data host");
    }

    #[test]
    fn a_secret_that_only_its_group_can_read_is_open_too() {
        let site = repl_testing::Site::new("a");
        let file = site.path("pbx.secret");
        std::fs::write(
            &file,
            repl_cluster::tls::secret::Secret::generate()
                .unwrap()
                .text(),
        )
        .unwrap();
        for (mode, is_open) in [(0o600, false), (0o640, true), (0o604, true)] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            let findings = check(&site.config, site.node());
            assert_eq!(
                findings
                    .iter()
                    .any(|f| f.as_ref().is_err_and(|f| f.code == Code::OpenSecret)),
                is_open,
                "{mode:o}"
            );
        }
    }
}
