//! The command line of `repld`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::config::{Character, DEFAULT_FILE};

/// Keep a copy of a replicated disk, and serve it over NBD while Primary
///
/// Runs in the foreground, logs to stderr, and always starts as a Secondary. SIGTERM stops it
/// cleanly, and SIGHUP reloads the config file. Run replctl create once before the first start.
#[derive(Debug, Parser)]
#[command(name = "repld", version, after_long_help = AFTER_HELP)]
pub struct Args {
    /// The config file, identical on every host
    #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
    pub config: PathBuf,
    /// The node to run as [default: this host's name]
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

const AFTER_HELP: &str = "\
Examples:
  # Start the node of /etc/replicator/pbx.toml, now and at every boot
  systemctl enable --now repld@pbx

  # Run it in the foreground
  repld --config /etc/replicator/pbx.toml --node pbx-a

Exit codes:
  0  stopped cleanly
  1  could not start, or failed; the last line on stderr says why
  2  usage or config error, or the node is not created

See also:
  replctl(8), pbx.toml(5)";

/// Returns the clap definition of the command line, for completions and man pages.
#[must_use]
pub fn command() -> clap::Command {
    Args::command()
}

/// Formats a clap error as one line. If a verb or an option is unknown or missing, the line names
/// the help that lists them.
#[must_use]
pub fn usage_line(program: &clap::Command, args: &[OsString], error: &clap::Error) -> String {
    let (mut command, mut path) = (program, program.get_name().to_owned());
    for word in args.iter().skip(1) {
        if let Some(verb) = command.find_subcommand(word) {
            path = format!("{path} {}", verb.get_name());
            command = verb;
        }
    }
    match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            format!("no verb is given; see {path} --help")
        }
        ErrorKind::InvalidSubcommand
        | ErrorKind::UnknownArgument
        | ErrorKind::MissingRequiredArgument => {
            format!("{}; see {path} --help", usage_text(error))
        }
        _ => usage_text(error),
    }
}

/// Formats a clap error as one line, without the usage text.
fn usage_text(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text.lines().map(str::trim).take_while(|line| {
        !line.starts_with("Usage:") && !line.starts_with("For more information")
    });
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    let text = lines.join(" ").trim_start_matches("error: ").to_owned();
    // A pasted command may contain a Unicode dash that looks like `-`.
    match Character::first_unusual(&text) {
        Some(character) => format!("{text}; it has {character}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_error_is_one_line_with_the_reason() {
        let usage_error = |args: &[&str]| usage_text(&Args::try_parse_from(args).unwrap_err());
        let text = usage_error(&["repld", "--confg", "x"]);
        assert!(
            text.starts_with("unexpected argument '--confg'") && !text.contains('\n'),
            "{text}"
        );
        assert!(
            !text.contains("Usage") && !text.contains("For more"),
            "{text}"
        );
        let text = usage_error(&["repld", "\u{2013}\u{2013}config", "x"]);
        assert!(
            text.ends_with("it has the dash \u{2013} (U+2013): replace it with -"),
            "{text}"
        );
    }
}
