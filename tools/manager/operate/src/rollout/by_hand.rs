//! Prints the commands for the hosts that ssh has not reached.

use repl_base::nodes::witness_secret;
use repl_base::system::systemd;
use repl_base::ui::output::{print, say};
use repl_cluster::admin::client::Client;
use repl_cluster::config::backup::Method;
use repl_cluster::config::history::Digest;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::admin::inventory::Query;
use repl_cluster::manager::node::protection;
use repl_cluster::tls::identity::replctl;
use repl_cluster::tls::issued::replaces_secret;

use super::facts::Facts;
use super::plan::Target;
use super::remote_file::word;
use super::{Request, companions};

/// A command is never wrapped, so that it can be pasted.
fn command(host: &str, line: &str) {
    let _ = print(&format!("  {host}# {line}\n"));
}

/// Returns the hosts that may lack the config, and prints the steps for each.
pub(super) fn print_copies(request: &Request, me: &Node, facts: &Facts) -> Vec<String> {
    let (config, text) = (&request.config, Target::of(facts, request).text);
    let mut missed = Vec::new();
    for node in config
        .nodes
        .iter()
        .filter(|node| facts.unreached.contains_key(&node.name))
    {
        let client = Client::connect_remote(config, me, node).ok();
        let found = client
            .and_then(|mut client| protection::ask(&mut client, &Query::default()).ok())
            .unwrap_or_default();
        if Digest::of_sections(&found.settings) == Digest::of(&text)
            && found.not_loaded.unwrap_or_default().is_empty()
        {
            say(&format!("{}: has this config already", node.name));
        } else {
            print_copy(
                config,
                facts,
                me,
                node,
                found.settings.contains_key("backup"),
            );
            missed.push(node.name.clone());
        }
    }
    missed
}

fn print_copy(config: &Config, facts: &Facts, own: &Node, node: &Node, has_backup: bool) {
    let (me, name) = (&own.name, &node.name);
    let is_new = facts.running(config).node(name).is_err();
    let (file, new, replctl) = (
        word(&config.file),
        word(&config.file.with_extension("new")),
        replctl(config),
    );
    let is_issued = replaces_secret(config, node);
    let secret = companions::secret(config, own, node).filter(|_| is_new && !is_issued);
    say(&format!(
        "\nFor {name}, copy these files with scp or in any other way:"
    ));
    command(me, &format!("scp -p {file} {}:{new}", node.copy_target()));
    if is_new && is_issued && config.secret_file(me).exists() {
        let write = format!("umask 077 && cat > {}", word(&config.secret_file(name)));
        command(me, &witness_secret::send_command(config, node, &write));
    }
    for companion in companions::of(config, own, node)
        .into_iter()
        .filter(|file| !file.may_differ || is_new)
        .chain(secret)
    {
        command(
            me,
            &format!(
                "scp -p {0} {1}:{0}",
                word(&companion.path),
                node.copy_target()
            ),
        );
    }
    let is_data = node.role == NodeRole::Data;
    if is_new {
        say("Then create the node:");
        command(name, &format!("mv {new} {file} && {replctl} create"));
        if let Some(unit) = systemd::repld_unit(config) {
            command(name, &format!("systemctl enable --now {}", quoted(&unit)));
        }
        let primary = facts.primary.as_ref().map_or(me, |primary| &primary.name);
        command(primary, &format!("{replctl} replace {name}"));
        if is_data && config.service.is_some() {
            command(name, &format!("{replctl} protect"));
        }
    } else {
        say("Then look for that host's own edits, and apply the file:");
        command(name, &format!("diff {file} {new}"));
        command(
            name,
            &format!(
                "replctl --config {new} adjust --dry-run && mv -b {new} {file} && {replctl} adjust"
            ),
        );
    }
    if is_data
        && !has_backup
        && node
            .backup()
            .is_some_and(|backup| matches!(backup.method, Method::Restic { .. }))
    {
        command(name, &format!("{replctl} backup --enable"));
    }
}
