//! The commands that remain after `init`, with all names filled in.

use std::path::Path;

use nbd_server::config::{Config, DEFAULT_FILE, Node, NodeRole};

use super::start;
use nbd_server::shell::quoted;

/// Returns the commands that lead from the config file to mounted volumes.
///
/// `local` is whether all nodes are on this host. After `--start`, `again` is the command to repeat
/// on the other hosts, and `started` is whether the start succeeded here.
pub(super) fn text(
    config: &Config,
    me: &Node,
    local: bool,
    again: Option<String>,
    started: bool,
) -> String {
    let file = quoted(&config.file.display().to_string());
    let named = match config.file == Path::new(DEFAULT_FILE) {
        true => String::new(),
        false => format!(" --config {file}"),
    };
    let node_of = |node: &Node| match local {
        true => format!(" --node {}", node.name),
        false => String::new(),
    };
    let start = |node: &Node| match start::unit(config) {
        Some(unit) if !local => format!("systemctl enable --now {unit}"),
        _ => format!("repld --config {file}{} &", node_of(node)),
    };
    let begin = |node: &Node| {
        let create = format!("replctl{named}{} create", node_of(node));
        [create, start(node)]
    };

    let mut out = format!("Wrote {}. Next steps, as root:\n", config.file.display());
    let mut step = |heading: &str, commands: Vec<String>| {
        out += &format!("\n{heading}\n");
        out.extend(commands.iter().map(|command| format!("  {command}\n")));
    };
    if let Some(again) = again {
        if !started {
            let [create, start] = begin(me);
            let created = me.meta_path().exists();
            let left = if created {
                vec![start]
            } else {
                vec![create, start]
            };
            step("On this host, after fixing the error:", left);
        }
        step("On every other host:", vec![again]);
    } else if local {
        step("Here:", config.nodes.iter().flat_map(begin).collect());
    } else {
        let others = config.nodes.iter().filter(|node| node.name != me.name);
        let dir = config.file.parent().unwrap_or(Path::new("/"));
        let dir = quoted(&dir.display().to_string());
        let secret = quoted(&config.secret_file(&me.name).display().to_string());
        let copy = |node: &Node| {
            let ip = node.address.ip();
            let host = if ip.is_ipv6() {
                format!("[{ip}]")
            } else {
                ip.to_string()
            };
            [
                format!("ssh {ip} mkdir -p {dir}"),
                format!("scp -p {file} {secret} {host}:{dir}/"),
            ]
        };
        step(
            "On this host, to copy the config and the secret to the others:",
            others.flat_map(copy).collect(),
        );
        step("On every host:", begin(me).into());
    }

    // A witness cannot be promoted.
    let data = |node: &&Node| node.role == NodeRole::Data;
    let first = config.nodes.iter().find(data).unwrap_or(me);
    let first = if data(&me) { me } else { first };
    let options = format!("{named}{}", node_of(first));
    let mut commands = vec![
        format!("replctl{options} promote"),
        "modprobe nbd".to_owned(),
    ];
    for (index, volume) in config.volumes.iter().enumerate() {
        let (name, device) = (&volume.name, format!("/dev/nbd{index}"));
        let mount_point = match config.volumes.len() {
            1 => format!("/srv/{}", config.resource),
            _ => format!("/srv/{}/{name}", config.resource),
        };
        commands.extend([
            format!("replctl{options} attach {name} {device}"),
            format!("mkfs.ext4 {device}"),
            format!("mkdir -p {mount_point} && mount -o _netdev {device} {mount_point}"),
        ]);
    }
    let heading = match (local, first.name == me.name) {
        (true, _) => "Then:".to_owned(),
        (false, true) => "On this host, once repld runs on all hosts:".to_owned(),
        (false, false) => format!("On {}, once repld runs on all hosts:", first.name),
    };
    step(&heading, commands);
    let check = format!("replctl{named}{} check", node_of(me));
    step("If something does not start:", vec![check]);
    out
}
