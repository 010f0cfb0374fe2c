//! Renders the generated pages of `docs/reference`.

use std::fmt::Write;

use clap::{Arg, Command};
use repl_cluster::config::edits::{Rule as EditRule, TABLE as EDITS};
use repl_cluster::config::keys;

use super::{CONFIG_INTRO, sections, verbs};

/// The reference of all programs, verbs and options.
pub(super) fn commands() -> String {
    let mut page = "# Commands\n\n\
        <!-- Generated from the help texts by: cargo pages -- --reference -->\n\n\
        Every program, verb and option. `--help` and the man pages add details and examples. \
        [contract.md](contract.md) has each verb's exit codes and the JSON keys.\n"
        .to_owned();
    let mut programs = super::commands();
    programs.sort_by_key(|program| program.get_name() != "replctl");
    for mut program in programs {
        program.build();
        command(&mut page, &program, program.get_name());
    }
    page
}

/// Appends a program or a verb, and then the verbs below it.
fn command(page: &mut String, command: &Command, name: &str) {
    let is_program = !name.contains(' ');
    let level = if is_program { "##" } else { "###" };
    let about = command.get_long_about().or(command.get_about());
    let about = sentences(&about.map(ToString::to_string).unwrap_or_default());
    // The summary and the first paragraph, which names any loss. The guides cover the rest.
    let about = Vec::from_iter(about.split("\n\n").take(2)).join("\n\n");
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    let _ = write!(page, "\n{level} {name}\n");
    if usage.strip_suffix(" [OPTIONS]") != Some(name) {
        let _ = write!(page, "\n    {usage}\n");
    }
    let _ = write!(page, "\n{about}\n");

    let mut verbs: Vec<_> = verbs(command).map(|(verb, _)| verb).collect();
    verbs.sort_by_key(|verb| verb.get_display_order());

    let is_own = |arg: &&Arg| {
        let is_built_in = ["help", "version"].contains(&arg.get_id().as_str());
        !arg.is_hide_set() && !is_built_in && (is_program || !arg.is_global_set())
    };
    let rows: String = command.get_arguments().filter(is_own).map(row).collect();
    if !rows.is_empty() {
        let _ = write!(page, "\n{rows}");
    }
    for (heading, lines) in sections(command) {
        if heading != "See also" && heading != "Examples" {
            let _ = write!(page, "\n{heading}:\n\n```text\n{lines}\n```\n");
        }
    }
    for verb in verbs {
        self::command(page, verb, &format!("{name} {}", verb.get_name()));
    }
}

/// The list item of an option or a positional argument.
fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut help = sentences(&help.map(ToString::to_string).unwrap_or_default());
    if arg.get_action().takes_values() {
        for value in arg.get_possible_values() {
            let about = value.get_help().cloned().unwrap_or_default();
            let _ = write!(help, " `{}`: {about}.", value.get_name());
        }
        for default in arg.get_default_values() {
            let _ = write!(help, " Default: `{}`.", default.display());
        }
    }
    format!("- `{arg}`: {}\n", help.replace("\n\n", " "))
}

/// Ends the first paragraph with a full stop, which clap's summaries lack.
fn sentences(text: &str) -> String {
    match text.split_once("\n\n") {
        Some((summary, rest)) => format!("{}.\n\n{rest}", summary.trim_end_matches('.')),
        None => format!("{}.", text.trim_end_matches('.')),
    }
}

/// The reference of the config file.
pub(super) fn config() -> String {
    let mut page = format!(
        "# The config file\n\n\
         <!-- Generated from nbd-server/cluster/src/config/keys.rs by: cargo pages -- --reference -->\n\n\
         This page is also installed as `man 5 pbx.toml`.\n\n{}\n\n\
         [The set-up without the package](../guides/install.md#three-hosts-step-by-step) has an example.\n",
        CONFIG_INTRO.join("\n\n")
    );
    for section in keys::SECTIONS {
        let heading = match section.header {
            "" => "Top level".to_owned(),
            header => format!("`{header}`"),
        };
        let _ = write!(page, "\n## {heading}\n\n{}\n", section.about);
        if !section.keys.is_empty() {
            page.push_str("\n| key | default | values | meaning |\n|---|---|---|---|\n");
        }
        for key in section.keys {
            let default = key.default().unwrap_or_else(|| "required".to_owned());
            let (name, values, about) = (key.name, key.values(), key.about);
            let _ = writeln!(page, "| `{name}` | {default} | {values} | {about} |");
        }
    }
    page.push_str(
        "\n## The effect of a change\n\n\
         Neither a reload nor a start destroys data unasked. A key that this table lacks applies at \
         once, and affects no data.\n\n\
         | keys | `replctl adjust` | a start of `repld` |\n|---|---|---|\n",
    );
    for row in EDITS {
        let keys = match row.rule {
            EditRule::Harmless | EditRule::Record => continue,
            EditRule::Service => "`[service]`, `failover.provider`".to_owned(),
            _ => format!("`{}`", row.keys.join("`, `")),
        };
        let _ = writeln!(page, "| {keys} | {} | {} |", row.reload, row.start);
    }
    page
}
