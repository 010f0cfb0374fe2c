//! The overview in `replctl --help`.

mod verbs;

use std::fmt::Write;

use clap::Command;
use repl_base::ui::help;

/// The verbs by use, and then by task, in the order of the overview.
const GROUPS: &[(&str, &str)] = &[
    (
        "For every use",
        "init status check explain adjust can-stop web demo",
    ),
    ("A plain disk", "promote demote attach detach"),
    ("Under Pacemaker", "pacemaker drbd"),
    (
        "A protected phone system",
        "protect drill move maintenance service files auto-failover",
    ),
    ("Backups and undo", "backup undo mark suspend-io resume-io"),
    (
        "Going back, which replaces the present data",
        "rewind restore",
    ),
    ("Updates", "restart upgrade"),
    ("Volumes", "add-volume resize remove-volume"),
    (
        "Hosts",
        "create certs replace drop return connect disconnect",
    ),
    (
        "Last resorts, which can lose data",
        "invalidate confirm-stopped overrule-witness restore-vote",
    ),
    ("Diagnosis", "top events incident verify dump"),
];

/// The verbs that an admin needs, in the order of a cluster's life.
const MAIN_PATH: &str = "init protect pacemaker drill status check events move maintenance restart \
                         adjust resize points rewind backup restore";

/// Returns the short help, which `replctl` prints for `-h` and without arguments.
pub(super) fn main_path(command: &Command) -> String {
    let mut text = "The main verbs:\n".to_owned();
    for verb in MAIN_PATH.split(' ') {
        let about = command.find_subcommand(verb).and_then(Command::get_about);
        let _ = writeln!(text, "  {verb:<13}{}", about.expect("a test prints it"));
    }
    text + "\nreplctl help lists all verbs, and replctl help VERB has options and examples.\n\n"
}

const EXAMPLES: &[(&str, &str)] = &[
    ("See which host serves", "replctl status --all"),
    (
        "Show the options and examples of a verb",
        "replctl help promote",
    ),
];

/// Completes the derived command line with the grouped overview and the examples.
pub(super) fn complete(command: Command) -> Command {
    let mut command = help::add_to_verbs(command, verbs::VERBS);
    let mut overview = String::new();
    let mut order = 0..;
    for (heading, verbs) in GROUPS {
        let _ = writeln!(overview, "{heading}:");
        for (verb, order) in verbs.split(' ').zip(&mut order) {
            command = command.mut_subcommand(verb, |command| {
                let about = command.get_about().cloned().unwrap_or_default();
                // Scripts take the first word of a line as the verb.
                let aliases = command
                    .get_visible_aliases()
                    .map(|name| format!(" ({name})"));
                let names = format!("{verb}{}", String::from_iter(aliases));
                let _ = writeln!(overview, "  {names:<17}{about}");
                command.display_order(order)
            });
        }
        overview.push('\n');
    }
    let sections = [
        help::examples(EXAMPLES),
        super::EXIT_CODES.to_owned(),
        help::see_also("repld(8), repl-fence(8), pbx.toml(5)", "guides/operate.md"),
    ];
    command
        .after_help(sections.join("\n\n"))
        .help_template(format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{overview}Options:\n{{options}}{{after-help}}"
        ))
}

#[cfg(test)]
mod tests;
