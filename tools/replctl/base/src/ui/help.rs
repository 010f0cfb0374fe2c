//! Adds examples and cross-references to the help that clap derives from doc comments.
//!
//! They follow the options as sections: a line `Heading:`, then indented lines. The man pages and
//! the command reference are generated from the same sections.

use std::ffi::OsString;
use std::fmt::Write;
use std::time::SystemTime;

use clap::builder::RangedU64ValueParser;
use clap::{ArgMatches, Command, FromArgMatches};

use super::output::{fold, print};
use crate::Failure;

/// The directory in which the packages install the manual.
pub const MANUAL_DIR: &str = "/usr/share/doc/replicator/docs";

/// The examples and cross-references of one verb.
pub struct VerbHelp {
    /// The verb, or a path such as `certs new` for a nested verb.
    pub verb: &'static str,
    /// Pairs of a purpose and a command line.
    pub examples: &'static [(&'static str, &'static str)],
    /// Related verbs of the same program.
    pub related: &'static [&'static str],
    /// The page of the manual, relative to `docs/`.
    pub page: &'static str,
}

/// Formats the section `Examples:`.
pub fn examples(examples: &[(&str, &str)]) -> String {
    let blocks = examples
        .iter()
        .map(|(purpose, line)| format!("  # {purpose}\n  {}", line.replace('\n', "\n  ")));
    format!("Examples:\n{}", blocks.collect::<Vec<_>>().join("\n\n"))
}

/// Formats the section `See also:` from man pages and one page of the manual.
pub fn see_also(man_pages: &str, page: &str) -> String {
    format!("See also:\n  {man_pages}\n  {MANUAL_DIR}/{page}")
}

/// Appends each verb's examples and cross-references to its long help.
pub fn add_to_verbs(mut command: Command, verbs: &[VerbHelp]) -> Command {
    let program = command.get_name().to_owned();
    for help in verbs {
        let mut man_pages = format!("{program}(8)");
        for related in help.related {
            let _ = write!(man_pages, ", {program}-{}(8)", related.replace(' ', "-"));
        }
        let text = [examples(help.examples), see_also(&man_pages, help.page)].join("\n\n");
        command = add_to_verb(command, help.verb, text);
    }
    command
}

fn add_to_verb(command: Command, verb: &str, text: String) -> Command {
    match verb.split_once(' ') {
        Some((parent, verb)) => command.mut_subcommand(parent, |p| add_to_verb(p, verb, text)),
        None => command.mut_subcommand(verb, |verb| verb.after_long_help(text)),
    }
}

/// Parses a command line as `Parser::try_parse_from` does, with the completed help.
pub fn parse<T: FromArgMatches>(
    command: Command,
    args: &[OsString],
) -> Result<(T, ArgMatches), clap::Error> {
    let matches = command.try_get_matches_from(args)?;
    Ok((T::from_arg_matches(&matches)?, matches))
}

/// Parses an option in seconds, up to a day.
pub fn seconds(least: u64) -> RangedU64ValueParser {
    clap::value_parser!(u64).range(least..=86_400)
}

/// Prints the help or the version that clap has returned as an error.
pub fn show(help: &clap::Error) -> Result<(), Failure> {
    let printed = print(&fold(&help.render().to_string()));
    repl_cluster::node::version::complete_version(help);
    printed.map(drop)
}

/// Parses a point in time, given as an age such as `12h` or as a UTC timestamp.
pub fn ago(text: &str) -> Result<SystemTime, String> {
    if let Ok(ago) = humantime::parse_duration(text.trim()) {
        return SystemTime::now()
            .checked_sub(ago)
            .ok_or_else(|| "that is too long ago; give a time such as 12h or 2days".to_owned());
    }
    humantime::parse_rfc3339_weak(text.trim()).map_err(|_| {
        "give an age such as 12h, 30min or 2days, or a time in UTC such as 2026-01-31T22:00:00Z"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_an_age_or_a_date() {
        let age = ago(" 2h ").unwrap().elapsed().unwrap();
        assert!((7100..7800).contains(&age.as_secs()), "{age:?}");
        assert_eq!(ago("1970-01-01 00:00:00"), Ok(SystemTime::UNIX_EPOCH));
        ago("yesterday").unwrap_err();
    }
}
