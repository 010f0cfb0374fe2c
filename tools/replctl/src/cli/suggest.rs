//! Suggests the right command when the user types a verb of another tool, such as `drbdadm`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, Parser};
use repl_base::nodes::only_config;
use repl_base::system::host::host_name;
use repl_base::ui::help;
use repl_cluster::config::Config;
use repl_cluster::host::shell::quoted;

use super::Cli;

/// Verbs of other tools, each group with the equivalent `replctl` verb.
const VERBS: &[(&[&str], &str)] = &[
    (&["primary", "master", "activate", "takeover"], "promote"),
    (
        &[
            "switchover",
            "switch",
            "migrate",
            "relocate",
            "handover",
            "failback",
        ],
        "move",
    ),
    (&["secondary", "slave", "standby", "deactivate"], "demote"),
    (&["create-md", "format"], "create"),
    (
        &[
            "state", "role", "cstate", "dstate", "info", "show", "list", "ls", "health",
        ],
        "status",
    ),
    (&["monitor", "watch", "events2"], "events"),
    (&["scrub"], "verify"),
    (&["map", "mount"], "attach"),
    (&["unmap", "umount", "unmount"], "detach"),
    (&["snapshot", "checkpoint"], "mark"),
    (&["freeze"], "suspend-io"),
    (&["thaw", "unfreeze"], "resume-io"),
    (&["grow", "extend"], "resize"),
    (&["remove-node", "del-peer", "kick"], "drop"),
    (&["add-node", "new-peer"], "replace"),
    (&["rejoin", "join"], "return"),
    (&["dump-md"], "dump"),
    (&["tls", "cert", "keygen", "secret"], "certs"),
];

/// Verbs whose equivalent is another program. `RESOURCE` stands for the resource's name.
const PROGRAMS: &[(&[&str], &str)] = &[
    (&["up", "start"], "systemctl start repld@RESOURCE"),
    (&["down", "stop"], "systemctl stop repld@RESOURCE"),
    (&["log", "logs"], "journalctl -u repld@RESOURCE"),
    (&["failover"], "repl-fence failover"),
];

/// Returns an error message with the suggested command, if the unknown verb has an equivalent.
pub(super) fn suggestion(args: &[OsString], error: &clap::Error) -> Option<String> {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg)
        && let Some(at) = args
            .windows(2)
            .position(|pair| pair == ["restore", word.as_str()])
        && !word.starts_with('-')
    {
        return Some(restore(&args[..at], &args[at + 1..]));
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let at = args.iter().position(|arg| arg == word.as_str())?;
    let (before, after) = (&args[..at], &args[at + 1..]);
    let of = |words: &[&str]| words.contains(&word.as_str());
    let command = if let Some((_, verb)) = VERBS.iter().find(|(words, _)| of(words)) {
        with_verb(before, verb, after)
    } else if let Some((_, command)) = PROGRAMS.iter().find(|(words, _)| of(words)) {
        command.replace("RESOURCE", &resource(before, after))
    } else {
        return None;
    };
    Some(format!("there is no verb {word}; run {command}"))
}

/// Returns the command line with `verb` substituted. Keeps the arguments in `after` if `verb`
/// accepts them.
fn with_verb(before: &[OsString], verb: &str, after: &[OsString]) -> String {
    let line = |after: &[OsString]| [before, &[verb.into()], after].concat();
    let mut lines = [after, &[]].into_iter().map(line);
    if let Some(args) = lines.find(|args| Cli::try_parse_from(args).is_ok()) {
        return command_line(&args);
    }
    let command = Cli::command();
    let wants = command.find_subcommand(verb).into_iter();
    let wants = wants.flat_map(|verb| verb.get_positionals());
    let wants = wants.map(|arg| arg.get_id().as_str().to_uppercase().into());
    command_line(&line(&wants.collect::<Vec<_>>()))
}

/// Formats arguments as a shell command that begins with `replctl`.
fn command_line(args: &[OsString]) -> String {
    let words = args.iter().map(|arg| quoted(&arg.to_string_lossy()));
    let rest = words.skip(1).map(|word| format!(" {word}"));
    format!("replctl{}", String::from_iter(rest))
}

/// Returns the arguments that are not options.
fn positionals(after: &[OsString]) -> impl Iterator<Item = String> {
    let texts = after.iter().map(|arg| arg.to_string_lossy().into_owned());
    texts.filter(|text| !text.starts_with('-'))
}

/// Parses the global options, by appending a valid verb.
fn parsed(before: &[OsString]) -> Option<Cli> {
    let args = [before, &["status".into()]].concat();
    let (mut cli, matches) = help::parse::<Cli>(Cli::command(), &args).ok()?;
    if !only_config::is_named(&matches) {
        cli.config = only_config::or_default(&cli.config, cli.node.as_deref());
    }
    Some(cli)
}

/// Returns the resource named on the command line. The default is the config file's stem, which
/// also names the systemd units.
fn resource(before: &[OsString], after: &[OsString]) -> String {
    let of_file = || {
        let cli = parsed(before)?;
        Some(cli.config.file_stem()?.to_string_lossy().into_owned())
    };
    let named = positionals(after).next().filter(|name| name != "all");
    quoted(&named.or_else(of_file).unwrap_or_else(|| "pbx".to_owned()))
}

/// Suggests the `nbdcopy` command that restores a backup. Unknown values become placeholders.
fn restore(before: &[OsString], after: &[OsString]) -> String {
    let mut words = positionals(after);
    let image = words
        .next()
        .map_or("IMAGE".to_owned(), |image| quoted(&image));
    let volume = words.next();
    let uri = || {
        let cli = parsed(before)?;
        let config = Config::load(&cli.config).ok()?;
        let (_, node) = config.node(&cli.node.or_else(|| host_name().ok())?).ok()?;
        let volume = match (&volume, config.volumes.as_slice()) {
            (Some(name), all) => all.iter().find(|volume| volume.name == *name)?,
            (None, [only]) => only,
            (None, _) => return None,
        };
        Some(config.nbd_uri(node, volume))
    };
    let uri = uri().map_or("URI".to_owned(), |uri| format!("'{uri}'"));
    let whose = if uri == "URI" {
        ", with the volume's URI from replctl status --verbose"
    } else {
        ""
    };
    format!(
        "restore takes a restic backup from --from and --at, and there is no verb for an image; to \
         overwrite a volume with one, detach it and run on the Primary: nbdcopy --flush {image} \
         {uri}{whose}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suggested(args: &[OsString]) -> String {
        suggestion(args, &Cli::try_parse_from(args).unwrap_err()).unwrap()
    }

    #[test]
    fn a_suggestion_keeps_the_arguments_that_its_command_accepts() {
        for (line, command) in [
            (
                "--node b primary --force",
                "replctl --node b promote --force",
            ),
            ("primary r0", "replctl promote"),
            ("grow", "replctl resize VOLUME SIZE"),
            ("--config voice.toml up -v r0", "systemctl start repld@r0"),
            ("--config voice.toml down all", "systemctl stop repld@voice"),
        ] {
            let text = suggested(&Vec::from_iter(
                ["x"].into_iter().chain(line.split(' ')).map(OsString::from),
            ));
            assert!(text.ends_with(&format!("; run {command}")), "{text}");
        }
    }

    #[test]
    fn a_restore_has_a_uri_only_for_a_known_volume() {
        let site = repl_testing::Site::new("a");
        for (line, is_known) in [
            ("restore x.img", true),
            ("restore x.img db", true),
            ("restore x.img rec", false),
        ] {
            let text = suggested(&site.command_line(line));
            assert_eq!(text.contains("--flush x.img 'nbd"), is_known, "{text}");
        }
    }
}
