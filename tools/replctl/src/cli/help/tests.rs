use std::path::Path;

use clap::Command;
use repl_base::ui::help::MANUAL_DIR;

/// Both programs and all their visible verbs, each with its full name.
fn all_commands() -> Vec<(String, Command)> {
    let programs = [crate::cli::command(), repl_fence::command()];
    let mut all: Vec<_> = programs.map(|c| (c.get_name().to_owned(), c)).into();
    let mut next = 0;
    while let Some((name, command)) = all.get(next).cloned() {
        let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set());
        all.extend(verbs.map(|verb| (format!("{name} {}", verb.get_name()), verb.clone())));
        next += 1;
    }
    all
}

fn after_help(name: &str, command: &Command) -> String {
    let text = command.get_after_long_help().or(command.get_after_help());
    text.unwrap_or_else(|| panic!("{name} has no examples"))
        .to_string()
}

#[test]
fn every_verb_has_an_example_of_itself_that_parses() {
    for (name, command) in all_commands() {
        let text = after_help(&name, &command).replace("\\\n", " ");
        let program = name.split(' ').next().unwrap();
        let lines = text.split("\n\nExit codes:").next().unwrap().lines();
        let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
        let lines: Vec<_> = lines
            .filter_map(|line| Some(&line[line.find(&format!("{program} "))?..]))
            .collect();
        assert!(lines.iter().any(|line| line.starts_with(&name)), "{name}");
        for line in lines {
            let root = all_commands().into_iter().find(|(name, _)| name == program);
            let parsed = root
                .unwrap()
                .1
                .try_get_matches_from(line.split_whitespace());
            if let Err(error) = parsed {
                assert!(!error.use_stderr(), "{line}: {error}");
            }
        }
    }
}

#[test]
fn every_cross_reference_exists() {
    let all = all_commands();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (name, command) in &all {
        let text = after_help(name, command);
        let references = text.split_once("See also:").unwrap().1;
        for reference in references.split([',', ' ', '\n']).filter(|r| !r.is_empty()) {
            let exists = match reference.strip_prefix(MANUAL_DIR) {
                Some(page) => repository.join(format!("docs{page}")).is_file(),
                None => {
                    let is_verb = |name: &str| name.replace(' ', "-") + "(8)" == reference;
                    all.iter().any(|(name, _)| is_verb(name))
                        || ["repld(8)", "pbx.toml(5)"].contains(&reference)
                }
            };
            assert!(exists, "{name} refers to {reference}");
        }
    }
}

#[test]
fn the_overview_has_each_verb_once_on_a_line_that_fits() {
    let mut command = crate::cli::command();
    let overview = command.render_long_help().to_string();
    let verbs = command.get_subcommands();
    for verb in verbs.filter(|verb| !verb.is_hide_set() && verb.get_name() != "help") {
        let start = format!("  {} ", verb.get_name());
        let lines: Vec<_> = overview.lines().filter(|l| l.starts_with(&start)).collect();
        assert!(
            matches!(lines[..], [line] if line.len() <= 80),
            "{start}: {lines:?}"
        );
    }
}
