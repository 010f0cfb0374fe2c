//! `replctl explain`: prints entries of the catalogue of reason codes as plain text.

pub use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::Config;

use crate::Failure;
use crate::ui::help::MANUAL_DIR;
use crate::ui::output::{fold, print};

/// Returns the line that refers to `replctl explain`, for the codes of `causes` and then those of
/// `more`, each once. Without codes it is empty.
pub fn hint_for(causes: &[Problem], more: impl IntoIterator<Item = Code>) -> String {
    let mut names = Vec::new();
    for name in causes.iter().map(|c| c.code).chain(more).map(Code::name) {
        names.extend((!names.contains(&name)).then_some(name));
    }
    match names.join(" ") {
        none if none.is_empty() => none,
        names => format!("  what to do: replctl explain {names}\n"),
    }
}

/// Converts an entry from Markdown to plain text, with one line for each paragraph.
fn for_terminal(entry: &str) -> String {
    let text = entry.trim().replace("**", "").replace('`', "");
    let paragraphs = text.split("\n\n").map(|paragraph| match paragraph {
        commands if commands.starts_with("    ") => commands.to_owned(),
        prose => spell_out_links(&prose.replace('\n', " ")),
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// Replaces each Markdown link with a command or a path that works from a shell.
///
/// The text of a link to another page must be the heading that it leads to.
fn spell_out_links(mut text: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = text.split_once("](")
        && let Some((before, title)) = before.rsplit_once('[')
        && let Some((target, rest)) = after.split_once(')')
    {
        out += before;
        out += &match target.split_once('#').unwrap_or((target, "")) {
            ("", code) => format!("replctl explain {code}"),
            (page, _) => match page.strip_prefix("../") {
                Some(page) => format!("\"{title}\" in {MANUAL_DIR}/{page}"),
                None => format!("\"{title}\" in {MANUAL_DIR}/reference/{page}"),
            },
        };
        text = rest;
    }
    out + text
}

/// Prints the entry of each code. Fills in the names of the resource and the volume from `config`.
pub fn explain(codes: &[String], config: Option<&Config>) -> Result<(), Failure> {
    let mut out = Vec::new();
    for code in codes {
        // Also accepts the spelling of a status word, such as `StandAlone`.
        let wanted = code.to_lowercase().replace([' ', '_'], "-");
        let Some(code) = Code::named(&wanted) else {
            let known: Vec<_> = Code::ALL.iter().map(|code| code.name()).collect();
            let text = format!(
                "there is no code {code}; the codes are {}",
                known.join(", ")
            );
            return Err(Failure::Usage(text));
        };
        out.extend([code.name().to_owned(), for_terminal(code.entry())]);
    }
    let mut text = out.join("\n\n");
    if let Some(config) = config {
        text = text.replace("RESOURCE", &config.resource);
        if let [only] = config.volumes.as_slice() {
            text = text.replace("VOLUME", &only.name);
        }
    }
    print(&fold(&text)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_become_commands_and_installed_paths() {
        let entry =
            "Under `[tls]`, read [`held`](#held),\n[A b](../guides/x.md#a-b) (or [C](y.md)).";
        assert_eq!(
            for_terminal(entry),
            format!(
                "Under [tls], read replctl explain held, \"A b\" in {MANUAL_DIR}/guides/x.md \
                 (or \"C\" in {MANUAL_DIR}/reference/y.md)."
            )
        );
    }

    #[test]
    fn every_printed_reference_names_a_heading_of_the_manual() {
        let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs");
        let mut references = 0;
        for code in Code::ALL {
            let (code, text) = (code.name(), for_terminal(code.entry()));
            assert!(!text.contains("]("), "{code} prints Markdown: {text}");
            let parts: Vec<_> = text.split(&format!("\" in {MANUAL_DIR}/")).collect();
            for (before, after) in parts.iter().zip(&parts[1..]) {
                let (_, title) = before.rsplit_once('"').expect("a quoted heading");
                let (page, _) = after.split_once(".md").expect("a page");
                let page = std::fs::read_to_string(docs.join(format!("{page}.md"))).expect(page);
                assert!(
                    page.contains(&format!("# {title}\n")),
                    "{code}: no heading {title}"
                );
                references += 1;
            }
        }
        assert!(references > 0);
    }

    #[test]
    fn a_hint_has_each_code_once() {
        assert_eq!(hint_for(&[], []), "");
        assert_eq!(
            hint_for(&[], [Code::NoTls, Code::Stopping, Code::NoTls]),
            hint_for(&[], [Code::NoTls, Code::Stopping])
        );
    }

    #[test]
    fn prose_is_joined_and_commands_keep_their_lines() {
        assert_eq!(
            for_terminal("**a**\nb\n\n    c\n    d\n"),
            "a b\n\n    c\n    d"
        );
    }
}
