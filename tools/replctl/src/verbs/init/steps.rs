//! The commands that remain after `init`, with all names filled in.

use std::path::Path;

use repl_base::nodes::enrolment::enrol_command;
use repl_base::nodes::secret::to_paste;
use repl_base::nodes::witness_secret;
use repl_base::system::systemd;
use repl_base::ui::output::is_brief;
use repl_cluster::config::{Config, DEFAULT_FILE, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;
use repl_cluster::tls::issued::replaces_secret;
use repl_cluster::tls::secret::Secret;

/// The `init` command for the other hosts.
pub(super) struct Again {
    pub(super) command: String,
    /// The answer to its question. A witness does not have that.
    pub(super) secret: Option<Secret>,
}

/// Commands to type, in groups under headings.
pub(super) struct Steps(String);

impl Steps {
    pub(super) fn new(title: String) -> Self {
        Self(title + "\n")
    }

    pub(super) fn add(&mut self, heading: &str, commands: impl IntoIterator<Item = String>) {
        self.0 += &format!("\n{heading}\n");
        self.0
            .extend(commands.into_iter().map(|command| format!("  {command}\n")));
    }

    /// Adds `again` for the data hosts under `heading`, and for each other witness with `repld`.
    pub(super) fn add_again(&mut self, config: &Config, heading: &str, again: &Again) {
        self.add(heading, [again.command.clone()]);
        let Some(secret) = &again.secret else {
            return;
        };
        self.0 += &format!("{}\n", to_paste(secret));
        for witness in witness_secret::witnesses(config) {
            let heading = format!(
                "On this host, for {}, which gets only a certificate:",
                witness.name
            );
            let command = witness_secret::send_command(config, witness, &again.command);
            self.add(&heading, [command]);
        }
    }

    /// Adds the steps for the node that `repl-witness` runs, if there is one.
    pub(super) fn add_enrolment(&mut self, config: &Config) {
        let Some(witness) = config.repl_witness() else {
            return;
        };
        let (name, address) = (&witness.name, witness.address);
        if address.ip().is_loopback() {
            let dir = quoted(&config.file.with_extension("witness").display().to_string());
            let serve = format!("repl-witness --dir {dir} serve --listen {address} &");
            let (replctl, node) = (replctl(config), &first_data_node(config).name);
            let enrol =
                format!("{replctl} --node {node} certs witness | repl-witness --dir {dir} add");
            return self.add(&format!("For {name}:"), [serve, enrol]);
        }
        self.add(
            &format!("On the host of {name}, unless it serves other clusters already:"),
            ["systemctl enable --now repl-witness".to_owned()],
        );
        self.add("Once, on this host:", [enrol_command(config, witness)]);
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}

/// A witness cannot be promoted.
fn first_data_node(config: &Config) -> &Node {
    let first = config.nodes.iter().find(|node| node.role == NodeRole::Data);
    first.expect("a config has a data node")
}

/// Follows the steps on a host that has Pacemaker.
pub(super) const FOR_PACEMAKER: &str = "\nFor Pacemaker, only set up the other hosts as above. \
    Then follow the guide that replctl help pacemaker names.\n";

/// Returns the text for a host that has got its command, and all later steps, from the first host.
pub(super) fn on_further_host(config: &Config) -> String {
    let mut steps = Steps::new(format!("Wrote {}.", config.file.display()));
    steps.add(
        "Continue with the first host's steps. This names the next one:",
        [format!("{} status", replctl(config))],
    );
    steps.into_text()
}

/// Returns the text for a node that has been part of a cluster, and may have its data.
pub(super) fn for_used_node(config: &Config, me: &Node) -> String {
    let file = config.file.display();
    let mut steps = Steps::new(format!("Wrote {file}. {} keeps its data.", me.name));
    steps.add(
        "This says whether the file fits the node, and names the next step:",
        [format!("{} check", replctl(config))],
    );
    steps.into_text()
}

/// Returns the commands that lead from the config file to mounted volumes.
///
/// `local` is whether all nodes are on this host. After `--start`, `again` is the command to repeat
/// on the other hosts, and `started` is whether the start succeeded here.
pub(super) fn text(
    config: &Config,
    me: &Node,
    local: bool,
    again: Option<Again>,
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
    let start = |node: &Node| match systemd::repld_unit(config) {
        Some(unit) if !local => format!("systemctl enable --now {unit}"),
        _ => format!("repld --config {file}{} &", node_of(node)),
    };
    let begin = |node: &Node| {
        let create = format!("replctl{named}{} create", node_of(node));
        [create, start(node)]
    };

    let mut steps = Steps::new(format!(
        "Wrote {}. Next steps, as root:",
        config.file.display()
    ));
    let hosts = || config.nodes.iter().filter(|node| !node.runs_repl_witness());
    if let Some(again) = again {
        if !started {
            let [create, start] = begin(me);
            let created = me.meta_path().exists();
            let left = if created {
                vec![start]
            } else {
                vec![create, start]
            };
            steps.add("On this host, after fixing the error:", left);
        }
        steps.add_again(config, "On every other data host:", &again);
    } else if local {
        steps.add("Here:", hosts().flat_map(begin));
    } else {
        let others = hosts().filter(|node| node.name != me.name);
        let dir = config.file.parent().unwrap_or(Path::new("/"));
        let dir = quoted(&dir.display().to_string());
        let secret = quoted(&config.secret_file(&me.name).display().to_string());
        let copy = |node: &Node| {
            let ip = node.host();
            let host = node.copy_target();
            let mut commands = vec![format!("ssh {ip} mkdir -p {dir}")];
            if replaces_secret(config, node) {
                commands.push(format!("scp -p {file} {host}:{dir}/"));
                commands.push(witness_secret::join_command(config, node));
            } else {
                commands.push(format!("scp -p {file} {secret} {host}:{dir}/"));
            }
            commands
        };
        steps.add(
            "On this host, to copy the config and the secret to the others:",
            others.flat_map(copy),
        );
        steps.add("On every host:", begin(me));
    }

    steps.add_enrolment(config);

    let first = if me.role == NodeRole::Data {
        me
    } else {
        first_data_node(config)
    };
    let options = format!("{named}{}", node_of(first));
    // The helper finds only a config that has its resource's name, and the node of this host's name.
    let has_helper = node_of(first).is_empty()
        && systemd::repld_unit(config) == Some(format!("repld@{}", config.resource));
    let mut commands = match has_helper {
        true => Vec::new(),
        false => vec![
            format!("replctl{options} promote"),
            "modprobe nbd".to_owned(),
        ],
    };
    for (index, volume) in config.volumes.iter().enumerate() {
        let (name, device) = (&volume.name, format!("/dev/nbd{index}"));
        let mount_point = match config.volumes.len() {
            1 => format!("/srv/{}", config.resource),
            _ => format!("/srv/{}/{name}", config.resource),
        };
        if has_helper {
            let source = format!("{}/{name}", config.resource);
            commands.push(format!(
                "mount -m -t replicator -o mkfs=ext4 {source} {mount_point}"
            ));
            continue;
        }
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
    if local || systemd::repld_unit(config).is_none() {
        steps.add(&heading, commands);
    } else {
        steps.add(
            "For Asterisk, FreePBX or FreeSWITCH, on the host that has its data:",
            [format!(
                "replctl{named} protect --address VIRTUAL_IP/PREFIX"
            )],
        );
        let choice = match is_brief() {
            true => {
                "Only for a plain disk, WITHOUT replctl protect:\n\
                 Format and mount the volumes"
            }
            false => "Or format and mount the volumes",
        };
        steps.add(&format!("{choice}, on only one host. {heading}"), commands);
    }
    let check = format!("replctl{named}{} check", node_of(me));
    steps.add("If something does not start:", [check]);
    steps.into_text()
}
