//! Generates man pages, shell completions and two reference pages from the programs' help and
//! the table of config keys.

mod man;
mod markdown;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Command;
use clap_complete::Shell;

/// The man section for administration commands.
const SECTION: &str = "8";
/// The shells that get completions.
const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Zsh, Shell::Fish];

/// Returns the command-line definitions of all programs.
#[must_use]
pub fn commands() -> Vec<Command> {
    vec![
        repl_cluster::node::args::command(),
        tools::cli::command(),
        tools::fence::command(),
        repl_witness::command(),
    ]
}

/// Returns the verbs that a program's help lists, each with the name of its man page.
pub fn verbs(command: &Command) -> impl Iterator<Item = (&Command, String)> {
    let shown = command
        .get_subcommands()
        .filter(|verb| !verb.is_hide_set() && verb.get_name() != "help");
    shown.map(|verb| {
        let page = format!("{}-{}", command.get_name(), verb.get_name());
        (verb, page)
    })
}

/// Writes man pages to `DIR/man` and completions to `DIR/completions/SHELL`, and returns the files.
///
/// # Errors
/// If a file cannot be written.
pub fn generate(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let man = dir.join("man").join(format!("man{SECTION}"));
    fs::create_dir_all(&man)?;
    for mut command in commands() {
        // `build` copies the global options to each verb, so that they appear on its page.
        command.build();
        for shell in SHELLS {
            let place = dir.join("completions").join(shell.to_string());
            fs::create_dir_all(&place)?;
            let name = command.get_name().to_owned();
            files.push(clap_complete::generate_to(
                shell,
                &mut command,
                name,
                &place,
            )?);
        }
        for (verb, page) in verbs(&command) {
            for (own, page) in verbs(verb) {
                let page = format!("{}-{page}", command.get_name());
                files.push(write(&man, own.clone(), &page)?);
            }
            files.push(write(&man, verb.clone(), &page)?);
        }
        let page = command.get_name().to_owned();
        files.push(write(&man, command, &page)?);
    }
    let config = dir.join("man/man5/pbx.toml.5");
    fs::create_dir_all(dir.join("man/man5"))?;
    fs::write(&config, man::config())?;
    files.push(config);
    Ok(files)
}

fn write(dir: &Path, command: Command, page: &str) -> io::Result<PathBuf> {
    let path = dir.join(format!("{page}.{SECTION}"));
    fs::write(&path, man::command(command)?)?;
    Ok(path)
}

/// The generated pages of `docs/reference`: each file's name and text.
#[must_use]
pub fn reference() -> [(&'static str, String); 2] {
    [
        ("commands.md", markdown::commands()),
        ("config.md", markdown::config()),
    ]
}

/// The sections that follow the options in a command's long help: each heading, and its lines
/// without their indentation.
#[must_use]
pub fn sections(command: &Command) -> Vec<(String, String)> {
    let text = command.get_after_long_help().or(command.get_after_help());
    let mut sections: Vec<(String, String)> = Vec::new();
    for line in text.map(ToString::to_string).unwrap_or_default().lines() {
        match (line.strip_suffix(':'), sections.last_mut()) {
            (Some(heading), _) if !line.starts_with(' ') => {
                sections.push((heading.to_owned(), String::new()));
            }
            (_, Some((_, body))) => {
                body.push_str(line.strip_prefix("  ").unwrap_or(line));
                body.push('\n');
            }
            (_, None) => {}
        }
    }
    for (_, body) in &mut sections {
        body.truncate(body.trim_end().len());
    }
    sections
}

/// The paragraphs that introduce the config file.
const CONFIG_INTRO: [&str; 5] = [
    "`repld`, `replctl` and `repl-fence` read `/etc/replicator/pbx.toml`, unless `--config` names \
     another file. If it is missing, `replctl` and `repl-fence` read the only other config there. \
     Keep the file identical on every host. `replctl init` writes it, and \
     `replctl adjust --all` applies a change.",
    "A size is a number of bytes, or a string with KiB, MiB, GiB or TiB, such as `\"1.5GiB\"`. K, M, \
     G and T mean the same, in either case. `\"2GB\"` is refused because it is ambiguous. Sizes must \
     be multiples of 4 KiB. Keys that end in `_ms` are milliseconds.",
    "Where a path allows `%n` for the node's name, write `%%` for a percent sign.",
    "The file is TOML in UTF-8, or in UTF-16 with a byte order mark. Its lines end with LF or \
     CRLF. Invisible characters outside comments, such as no-break spaces, are refused; write an \
     intended one as `\"\\u00A0\"`.",
    "An error names the file, the line and the correction. Unknown keys are errors, and so are two \
     nodes with one address and a volume that is larger than its device.",
];

/// A complete config with only the required keys.
pub const CONFIG_EXAMPLE: &str = include_str!("pages/example.toml");
