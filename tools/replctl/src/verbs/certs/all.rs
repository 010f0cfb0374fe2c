//! `replctl certs roll --all`: repeats a step of this host on the others, over the admin's ssh.

use repl_base::Failure;
use repl_base::nodes::secret::{has_only_one, to_paste};
use repl_base::nodes::ssh::{self, Login};
use repl_base::nodes::witness_secret;
use repl_base::ui::output::{print, say};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::replctl;
use repl_cluster::tls::issued::replaces_secret;
use repl_cluster::tls::secret::Secret;

/// Sends the secret on stdin, so that no list of processes and no shell history has it.
pub(super) fn roll(config: &Config, me: &Node, secret: &Secret) -> Result<(), Failure> {
    let by_hand = |node: &Node| {
        format!(
            "{}\n{}",
            command(config, node, "certs roll -"),
            to_paste(secret)
        )
    };
    on_others(config, me, by_hand, |login| {
        let words = login.replctl(&["certs", "roll", "-"]);
        login.run(&words, secret.text().as_bytes()).map(drop)
    })?;
    let replctl = replctl(config);
    let accepted = match has_only_one(config, me)? {
        true => "this secret, and this host accepts no other",
        false => "both the old and the new secret",
    };
    print(&format!(
        "All hosts now accept {accepted}. Create new certificates for NBD \
         clients with `{replctl} certs client NAME`. Then run:\n\n  {replctl} certs roll --finish --all\n"
    ))
    .map(drop)
}

pub(super) fn finish(config: &Config, me: &Node, force: bool) -> Result<(), Failure> {
    let words = Vec::from_iter(
        ["certs", "roll", "--finish"]
            .into_iter()
            .chain(force.then_some("--force")),
    );
    let by_hand = |node: &Node| command(config, node, &words.join(" "));
    on_others(config, me, by_hand, |login| {
        say(&format!("On {}:", login.node.name));
        login.watch(&words, || Ok(()))
    })
}

fn command(config: &Config, node: &Node, arguments: &str) -> String {
    format!("{}# {} {arguments}", node.name, replctl(config))
}

/// Tries every host, and prints the step `by_hand` for each one that fails. In place of `step`, a witness
/// gets a certificate from each secret that this host has now.
fn on_others(
    config: &Config,
    me: &Node,
    by_hand: impl Fn(&Node) -> String,
    step: impl Fn(&Login<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut missed = Vec::new();
    for node in ssh::others(config, me) {
        let name = node.name.as_str();
        let login = Login::open(config, me, node).map_err(|why| failed!("{name}: no login: {why}"));
        let is_issued = replaces_secret(config, node);
        let done = login.and_then(|login| match is_issued {
            true => {
                let issued = witness_secret::issue(config, me, node)?;
                let words = login.replctl(&["certs", "join"]);
                login.run(&words, issued.as_bytes()).map(drop)
            }
            false => step(&login),
        });
        if let Err(why) = done {
            let line = match is_issued {
                true => format!(
                    "{}# {}",
                    me.name,
                    witness_secret::rejoin_command(config, node)
                ),
                false => by_hand(node),
            };
            print(&format!("{why}\n  {line}\n"))?;
            missed.push(name);
        }
    }
    match missed.join(" and ").as_str() {
        "" => Ok(()),
        names => Err(failed!(
            "this step is missing on {names}: run the command above, unless that host is \
             to be locked out"
        )),
    }
}
