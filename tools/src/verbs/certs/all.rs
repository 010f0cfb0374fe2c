//! `replctl certs roll --all`: repeats a step of this host on the others, over the admin's ssh.

use nbd_server::config::{Config, Node};
use nbd_server::tls::identity::replctl;
use nbd_server::tls::secret::Secret;
use repl_base::Failure;
use repl_base::nodes::ssh::{self, Login};
use repl_base::ui::output::{print, say};

/// Sends the secret on stdin, so that no list of processes and no shell history has it.
pub(super) fn roll(config: &Config, me: &Node, secret: &Secret) -> Result<(), Failure> {
    on_others(
        config,
        me,
        &format!("certs roll {}", secret.text()),
        |login| {
            login
                .run(
                    &login.replctl(&["certs", "roll", "-"]),
                    secret.text().as_bytes(),
                )
                .map(drop)
        },
    )?;
    let replctl = replctl(config);
    print(&format!(
        "All hosts now accept both the old and the new secret. Create new certificates for NBD \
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
    on_others(config, me, &words.join(" "), |login| {
        say(&format!("On {}:", login.node.name));
        login.watch(&words, || Ok(()))
    })
}

/// Tries every host, and prints `replctl ARGUMENTS` for each one that fails.
fn on_others(
    config: &Config,
    me: &Node,
    arguments: &str,
    step: impl Fn(&Login<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut missed = Vec::new();
    for node in ssh::others(config, me) {
        let name = node.name.as_str();
        let login = Login::open(config, me, node).map_err(|why| failed!("{name}: no login: {why}"));
        if let Err(why) = login.and_then(|login| step(&login)) {
            print(&format!(
                "{why}\n  {name}# {} {arguments}\n",
                replctl(config)
            ))?;
            missed.push(name);
        }
    }
    match missed.join(" and ").as_str() {
        "" => Ok(()),
        names => Err(failed!(
            "this step is missing on {names}: run the command above there, unless that host is \
             to be locked out"
        )),
    }
}
