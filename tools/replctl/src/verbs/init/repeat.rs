//! A repeated `init`. It leaves the config as it is, and takes only the steps that are missing.

use repl_base::Failure;
use repl_base::nodes::on_disk::{has_history, is_running};
use repl_base::nodes::secret;
use repl_base::ui::output::print;
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::{Identity, replctl};

use super::{InitArgs, exists, start};

/// Succeeds if the existing file has the settings of `wanted`. `unit` is the one that `--start` asks for.
pub(super) fn repeat(
    wanted: &Config,
    name: &str,
    args: &InitArgs,
    unit: Option<&str>,
) -> Result<(), Failure> {
    let (config, file) = (Config::load(&wanted.file), wanted.file.display());
    let config = config.map_err(|_| exists(&wanted.file))?;
    let replctl = replctl(&config);
    if let Some(what) = difference(&config, wanted, args.memory.is_some()) {
        bail!(
            "{file} already exists with {what}, and was not changed: edit it and run {replctl} \
             adjust --all, use --config FILE to write another file, or --force to overwrite it"
        );
    }
    let (_, node) = config.local_node(name)?;
    let mut has_changed = false;
    if let Some(typed) = &args.secret {
        let chosen = secret::choose(&config, node, Some(typed))?;
        if chosen.is_new {
            chosen.keys.create_file(&config, node)?;
            has_changed = true;
        }
    }
    Identity::load(&config, node).map_err(secret::failed)?;
    match unit.filter(|_| !is_running(&node.data_dir)) {
        // An admin may keep such a node stopped on purpose, as after a forced promotion.
        Some(unit) if has_history(node) => {
            eprintln!(
                "replctl: warning: repld is stopped: to start it, run systemctl start {unit}"
            );
        }
        Some(unit) => {
            start(&config, node, unit)?;
            has_changed = true;
        }
        None => {}
    }
    print(&match has_changed {
        true => format!("{name} is now set up. This names the next step:\n  {replctl} status\n"),
        false => format!("nothing has changed: {file} has these settings already\n"),
    })
    .map(drop)
}

/// Names an argument of `init` that `config` contradicts. Later additions, such as those of `protect`,
/// do not count. Without `--memory`, the wanted memory depends on the host, and does not count either.
fn difference(config: &Config, wanted: &Config, has_memory: bool) -> Option<&'static str> {
    let pairs = || config.nodes.iter().zip(&wanted.nodes);
    let host = |node: &Node| (node.name.clone(), node.endpoint(), node.role, node.daemon);
    let has_host = |(old, new): (&Node, &Node)| {
        let has_spare = |address| old.spare_addresses().contains(address);
        host(old) == host(new) && new.spare_addresses().iter().all(has_spare)
    };
    let paths = |node: &Node| {
        let stores = wanted.volumes.iter().map(|volume| node.store_path(volume));
        Vec::from_iter(stores.chain([
            node.data_dir.clone(),
            node.run_dir.clone(),
            node.journal_path(),
        ]))
    };
    let volumes =
        |of: &Config| Vec::from_iter(of.volumes.iter().map(|v| (v.name.clone(), v.size_bytes)));
    let has_undo = |(old, new): (&Node, &Node)| {
        let bytes = wanted.undo_file(new).map(|file| file.bytes);
        bytes.is_none() || bytes == config.undo_file(old).map(|file| file.bytes)
    };
    let parts = [
        ("another resource", config.resource == wanted.resource),
        (
            "other hosts",
            config.nodes.len() == wanted.nodes.len() && pairs().all(has_host),
        ),
        ("other volumes", volumes(config) == volumes(wanted)),
        (
            "other paths",
            pairs().all(|(old, new)| paths(old) == paths(new)),
        ),
        (
            "another journal",
            config.journal.size_bytes == wanted.journal.size_bytes,
        ),
        ("another undo size", pairs().all(has_undo)),
        (
            "another memory",
            !has_memory || config.policy.memory_bytes == wanted.policy.memory_bytes,
        ),
    ];
    parts
        .into_iter()
        .find(|(_, is_same)| !is_same)
        .map(|(what, _)| what)
}
