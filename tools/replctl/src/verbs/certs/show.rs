//! `replctl certs` without a subcommand: shows this host's TLS setup and the next step.

use std::time::SystemTime;

use repl_base::Failure;
use repl_base::nodes::secret::failed;
use repl_base::ui::output::{print, readable};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::files::{date, ends};
use repl_cluster::tls::identity::{Identity, IdentityError, replctl, secrets};

pub(super) fn show(config: &Config, node: &Node) -> Result<(), Failure> {
    let text = text(config, node, SystemTime::now())?;
    print(&readable(text)).map(drop)
}

pub(super) fn text(config: &Config, node: &Node, now: SystemTime) -> Result<String, Failure> {
    let replctl = replctl(config);
    let identity = match Identity::load(config, node) {
        Err(error @ IdentityError::Missing { .. }) => {
            let file = config.secret_file(&node.name);
            return Ok(format!(
                "There is no secret yet, and repld does not start without one: {error}\n\n\
                 next: run `{replctl} certs new` on the first host, which prints the command for \
                 this host; or copy {} from another host\n",
                file.display()
            ));
        }
        identity => identity.map_err(failed)?,
    };
    let Some(identity) = identity else {
        return Ok(format!(
            "Connections over TCP are not encrypted.\nnext: to encrypt them, run `{replctl} \
             certs new` on one host\n"
        ));
    };
    let mut out = String::new();
    let mut line = |what: &str, text: String| out += &format!("{what:<13}{text}\n");
    let mut next = Vec::new();
    let secrets = match repl_cluster::tls::identity::issued(config, node).map_err(failed)? {
        Some(all) => {
            next.extend((all.len() > 1).then(|| {
                let command = repl_base::nodes::witness_secret::join_command(config, node);
                format!(
                    "once all data hosts have only the new secret, run on one of them: {command}"
                )
            }));
            let file = config.secret_file(&node.name);
            line(
                "certificate",
                format!("{}, for this witness only", file.display()),
            );
            Vec::new()
        }
        None => secrets(config, node).map_err(failed)?.unwrap_or_default(),
    };
    if let Some(files) = config.tls.files(&node.name) {
        for (what, file) in [("certificate", &files.cert), ("authority", &files.ca)] {
            let end = ends(file).map_err(failed)?;
            let end = end.map_or("never".to_owned(), date);
            line(what, format!("{}, expires {end}", file.display()));
        }
        if !secrets.is_empty() {
            next.push(format!(
                "once every host has certificates, remove {} on each and run `{replctl} adjust`",
                config.secret_file(&node.name).display()
            ));
        }
    }
    if !secrets.is_empty() {
        line(
            "secret",
            format!(
                "{}, never expires",
                config.secret_file(&node.name).display()
            ),
        );
    }
    // The operator compares the fingerprints between hosts.
    for fingerprint in identity.fingerprints() {
        line(
            "fingerprint",
            format!("{fingerprint}, the same on every host"),
        );
    }
    if secrets.len() > 1 {
        next.push(format!(
            "the secret is being replaced: `{replctl} certs roll` prints the commands for the \
             other hosts"
        ));
    }
    if config.tls.insecure {
        line("clear text", "also accepted (insecure = true)".to_owned());
        next.push(format!(
            "when `{replctl} status` shows on every host that all connections are encrypted, \
             remove insecure = true from {} on each, and run `{replctl} adjust`",
            config.file.display()
        ));
    }
    next.extend(identity.expires().and_then(|expiry| expiry.warning(now)));
    if next.is_empty() {
        next.push(if secrets.is_empty() {
            "nothing; a new host needs a certificate from this authority".to_owned()
        } else {
            format!("nothing; `{replctl} certs new` prints the command for a new host")
        });
    }
    out.extend(next.iter().map(|text| format!("next: {text}\n")));
    Ok(out)
}
