//! The steps that findings and verdicts advise. Each names only commands that its host has: the
//! host of `repl-witness` has neither `repld` nor `replctl`.

use super::Advice;
use super::advice::{Action, config_option};
use crate::config::{Config, Node};
use crate::host::shell::quoted;

/// The texts and commands that take a host from Pacemaker, and give it back.
pub(super) const STANDBY: [[&str; 2]; 2] = [
    [
        "let Pacemaker take its resources off this host",
        "crm_standby -v on && crm_resource --wait",
    ],
    ["give the host back to Pacemaker", "crm_standby -D"],
];

fn unit(node: &Node) -> String {
    match node.runs_repl_witness() {
        true => "repl-witness".to_owned(),
        false => format!("repld@{}", node.resource),
    }
}

fn systemctl(node: &Node, verb: &str) -> Advice {
    let (text, unit) = (format!("{verb} {}", node.program()), unit(node));
    Advice::run(&node.name, text, format!("systemctl {verb} {unit}"))
}

pub(super) fn start(node: &Node) -> Advice {
    let mut step = systemctl(node, "start");
    if !node.runs_repl_witness() {
        step.text += "; if that fails, replctl check there names the cause";
    }
    step
}

pub(super) fn restart(node: &Node) -> Advice {
    systemctl(node, "restart").doing(Action::StopNode)
}

pub(super) fn promote(config: &Config, host: &str, text: &str) -> Advice {
    Advice::replctl(config, host, text, "promote").doing(Action::Promote)
}

/// A request that was in flight when a connection ended waits until the device is disconnected.
/// Until then its program cannot be stopped, and `umount` fails or hangs.
pub(crate) fn disconnect(host: &str, command: String) -> Advice {
    Advice::run(host, "fail the requests that still wait", command)
}

pub(super) fn start_users(host: &str) -> Advice {
    Advice::manual(host, "start the programs that use the volume")
}

/// A command that begins by unmounting a file system.
pub(super) fn unmount(host: &str, command: String) -> Advice {
    Advice::run(
        host,
        "stop the programs that use it, and then unmount it",
        command,
    )
}

/// Shows the end of the log of `units`, which are joined by ` -u `.
pub(crate) fn log_of(host: &str, text: &str, units: &str) -> Advice {
    Advice::run(
        host,
        text,
        format!("journalctl -u {units} -n 50 --no-pager"),
    )
}

pub(super) fn log(node: &Node) -> Advice {
    log_of(&node.name, "read its log", &unit(node))
}

pub(super) fn failover_log(config: &Config, host: &str) -> Advice {
    let text = "wait a few seconds; if no node takes over, read the log";
    log_of(
        host,
        text,
        &format!("replicator-failover@{}", config.resource),
    )
}

pub(super) fn wait(host: &str) -> Advice {
    Advice::manual(host, "wait, because it catches up by itself")
}

/// For a fault whose repair depends on the state of nodes that were not asked.
pub(super) fn ask_all(config: &Config, host: &str) -> Advice {
    Advice::replctl(
        config,
        host,
        "ask all nodes for the next step",
        "status --all",
    )
}

pub(super) fn adjust(config: &Config, host: &str) -> Advice {
    Advice::replctl(config, host, "reload the config", "adjust")
}

pub(super) fn adjust_all(config: &Config, host: &str) -> Advice {
    Advice::replctl(
        config,
        host,
        "apply its config on all hosts",
        "adjust --all",
    )
}

pub(super) fn repair_blocks(config: &Config, host: &str) -> Advice {
    Advice::replctl(
        config,
        host,
        "compare and repair all copies",
        "verify --repair",
    )
}

pub(super) fn list_again(config: &Config, host: &str, missing: &str) -> [Advice; 2] {
    let text = format!(
        "add {missing} to {} again; to remove a node, drop it first",
        config.file.display()
    );
    [Advice::manual(host, text), adjust(config, host)]
}

pub(super) fn unfence(config: &Config, host: &str, node: &str) -> Advice {
    let command = format!("repl-fence unfence {node}{}", config_option(config));
    Advice::run(
        host,
        format!("lift the fence once {node} is fit to serve"),
        command,
    )
}

pub(super) fn admit(config: &Config, primary: &str, node: &str) -> Advice {
    let (text, arguments) = (format!("admit {node}"), format!("replace {node}"));
    Advice::replctl(config, primary, text, &arguments).confirmed(node)
}

pub(super) fn create(config: &Config, host: &str) -> Advice {
    let text = "only if its disks are lost, create the node on empty ones";
    recreate(config, host, text, "create").losing("the copy on its former disks")
}

/// Creates a node with the verb and options in `create`. The unit is stopped first, because systemd
/// keeps starting a `repld` that fails, which locks the node's files each time.
fn recreate(config: &Config, host: &str, text: &str, create: &str) -> Advice {
    let (option, unit) = (config_option(config), format!("repld@{}", config.resource));
    let command =
        format!("systemctl stop {unit} && replctl {create}{option} && systemctl start {unit}");
    Advice::run(host, text, command).doing(Action::StopNode)
}

/// For a node that has not joined yet, and whose config has other volumes than its disks.
pub(super) fn create_with_volumes(config: &Config, host: &str) -> [Advice; 2] {
    let file = config.file.display();
    let text = "create the node again, because it holds no data yet";
    [
        Advice::manual(
            host,
            format!("check that {file} equals the other hosts' file"),
        ),
        recreate(config, host, text, "create --wipe").losing(format!(
            "the contents of the stores that {file} names on {host}"
        )),
    ]
}

/// Without a Primary the command needs `--force`, and the next Primary fills the disk.
pub(super) fn refill(config: &Config, host: &str, has_primary: bool) -> Advice {
    let text =
        "if the original disk is gone for good or was mounted, fill the store from the Primary";
    let arguments = match has_primary {
        true => "invalidate",
        false => "invalidate --force",
    };
    Advice::replctl(config, host, text, arguments)
        .confirmed(&config.resource)
        .losing("everything on the disk that is now at the store's path")
}

/// Discards the data of `host`, so that `keeper` can admit it.
pub(super) fn discard(config: &Config, host: &str, keeper: &str, is_primary: bool) -> Advice {
    let (option, resource) = (config_option(config), &config.resource);
    let mut commands = Vec::new();
    if is_primary && config.failover.is_some() {
        commands.push(format!("systemctl stop replicator-failover@{resource}"));
    }
    if is_primary {
        commands.push(format!("replctl demote --force{option}"));
    }
    // Without `--force` the command waits for a resync, which starts only after `replace`.
    commands.push(format!(
        "echo {resource} | replctl invalidate --force{option}"
    ));
    let text = format!("to keep the data of {keeper}, discard the data here");
    let action = match is_primary {
        true => Action::StopNode,
        false => Action::Other,
    };
    Advice::run(host, text, commands.join(" && "))
        .doing(action)
        .losing(format!("every write that only {host} has"))
}

pub(super) fn end_split(config: &Config, one: &str, other: &str) -> [Advice; 3] {
    let text = format!(
        "choose the side to keep, and on the other side stop the service and copy any files that \
         you need; {one} is usually the one that was promoted by force"
    );
    [
        Advice::manual(other, text),
        discard(config, other, one, true),
        discard(config, one, other, true),
    ]
}

pub(super) fn end_conflict(config: &Config, host: &str, primary: Option<&str>) -> Vec<Advice> {
    let text = "copy data_dir and the stores to a safe place, and choose the side to keep";
    let give_up = primary.map(|primary| {
        let text = format!("to keep the data of {primary}, create this node again");
        recreate(config, host, &text, "create --wipe --seed")
            .losing(format!("the acknowledged writes that only {host} has"))
    });
    [Advice::manual(host, text)]
        .into_iter()
        .chain(give_up)
        .collect()
}

pub(super) fn end_other_resource(config: &Config, host: &str, primary: &str) -> Vec<Advice> {
    let text = format!(
        "if the addresses are right and {primary} has the data to keep, create this node again"
    );
    vec![
        Advice::manual(
            host,
            "check that the addresses in the config lead to the right hosts",
        ),
        recreate(config, host, &text, "create --wipe --seed").losing(format!("all data on {host}")),
    ]
}

pub(super) fn confirm_stopped(
    config: &Config,
    host: &str,
    other: &str,
    is_primary: bool,
) -> Advice {
    let option = config_option(config);
    let mut command = format!("echo {other} | replctl confirm-stopped {other}{option}");
    let mut action = Action::Other;
    if !is_primary {
        command += &format!(" && replctl promote{option}");
        action = Action::Promote;
    }
    let text = format!("if you are certain that {other} is switched off, continue without it");
    Advice::run(host, text, command)
        .doing(action)
        .losing(format!(
            "the writes of one side, if {other} is still running"
        ))
}

/// A forced promotion. The caller names the loss.
pub(super) fn force(config: &Config, survivor: &super::Status, condition: &str) -> Advice {
    let text = format!("only {condition}, continue with this copy alone");
    let mut answers = super::last_host::LastHost::unseen(config, survivor);
    answers.insert(0, &config.resource);
    Advice::replctl(config, &survivor.node, text, "promote --force")
        .doing(Action::Force)
        .confirmed_with(&answers)
}

/// Gives `joiner` the secret of `keeper`. The operator may have locked a stolen host out.
pub(super) fn share_secret(config: &Config, keeper: &str, joiner: &str) -> Vec<Advice> {
    if config.tls.files(joiner).is_some() {
        let text =
            format!("install the authority of {keeper}, and a certificate that it has signed");
        return vec![Advice::manual(joiner, text), adjust(config, joiner)];
    }
    if let Ok((_, witness)) = config.node(joiner)
        && crate::tls::issued::replaces_secret(config, witness)
    {
        let (options, host) = (config_option(config), witness.host());
        let text = format!(
            "if {keeper} has the current secret, and {joiner} is to rejoin, send a certificate"
        );
        let join = crate::host::shell::quoted(&format!("replctl{options} certs join --force"));
        let line = format!("replctl{options} certs witness {joiner} | ssh {host} {join}");
        return vec![Advice::manual(keeper, format!("{text} with {line}"))];
    }
    let show =
        format!("if {keeper} has the current secret, and {joiner} is to rejoin, print that secret");
    let join = format!(
        "run replctl certs join --force{}, and paste the secret",
        config_option(config)
    );
    vec![
        Advice::replctl(config, keeper, show, "certs new"),
        Advice::manual(joiner, join),
    ]
}

pub(super) fn enrol(config: &Config, host: &str, witness: &Node) -> Advice {
    let (option, ip) = (config_option(config), witness.host());
    let command = format!("replctl certs witness{option} | ssh {ip} repl-witness add");
    Advice::run(
        host,
        format!("enrol the cluster on {}", witness.name),
        command,
    )
}

/// Gives a witness an empty state, and admits it. `cluster` is the name that `repl-witness` has for
/// the cluster, if the witness has answered.
pub(super) fn reset_witness(
    config: &Config,
    witness: &Node,
    cluster: Option<&str>,
    primary: &str,
) -> Vec<Advice> {
    let (host, text) = (witness.name.as_str(), "delete the witness's old votes");
    let mut steps = vec![match cluster {
        _ if !witness.runs_repl_witness() => recreate(config, host, text, "create --wipe"),
        Some(name) => Advice::run(host, text, format!("repl-witness remove {}", quoted(name))),
        None => Advice::manual(
            host,
            "run repl-witness remove with the name that repl-witness list shows",
        ),
    }];
    steps.extend(
        witness
            .runs_repl_witness()
            .then(|| enrol(config, primary, witness)),
    );
    steps.push(admit(config, primary, host));
    steps
}
