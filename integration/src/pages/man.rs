//! Renders man pages.

use std::fmt::Write;
use std::io;

use clap::Command;
use clap_mangen::Man;
use repl_cluster::config::keys;

use super::{CONFIG_EXAMPLE, CONFIG_INTRO, SECTION, sections};

const SOURCE: &str = concat!("replicator ", env!("CARGO_PKG_VERSION"));
const MANUAL: &str = "Replicated disk";

/// The page of a program or a verb.
pub(super) fn command(mut command: Command) -> io::Result<String> {
    // clap_mangen's own synopsis leaves out the options' values.
    let usage = command.render_usage().to_string().replace("Usage: ", "");
    let command = command.override_usage(usage);
    let sections = sections(&command);
    // clap_mangen would fill these sections into one paragraph named EXTRA.
    let command = command.after_help(None).after_long_help(None);
    let man = Man::new(command).section(SECTION);
    let mut page = Vec::new();
    man.source(SOURCE).manual(MANUAL).render(&mut page)?;
    let mut page = String::from_utf8(page).map_err(io::Error::other)?;
    for (heading, lines) in sections {
        verbatim_section(&mut page, &heading.to_uppercase(), &lines);
    }
    Ok(page)
}

/// The page `pbx.toml(5)`.
pub(super) fn config() -> String {
    let mut page = format!(
        ".TH pbx.toml 5 \"\" \"{SOURCE}\" \"{MANUAL}\"\n\
         .SH NAME\npbx.toml \\- config file of a replicated disk\n.SH DESCRIPTION\n"
    );
    page += &CONFIG_INTRO.map(prose).join("\n.PP\n");
    page += "\n.SH KEYS\n";
    for section in keys::SECTIONS {
        if !section.header.is_empty() {
            let _ = writeln!(page, ".SS {}", section.header);
        }
        let _ = writeln!(page, "{}", prose(section.about));
        for key in section.keys {
            let default = key.default();
            let default = default.map_or("Required".to_owned(), |text| format!("Default: {text}"));
            let values = prose(&format!("Values: {}. {default}.", key.values()));
            let (name, about) = (key.name, prose(key.about));
            let _ = writeln!(page, ".TP\n\\fB{name}\\fR\n{about}\n.br\n{values}");
        }
    }
    verbatim_section(&mut page, "EXAMPLES", CONFIG_EXAMPLE);
    let related = "repld(8), replctl(8), replctl-init(8), replctl-adjust(8)";
    verbatim_section(&mut page, "SEE ALSO", related);
    page
}

fn verbatim_section(page: &mut String, heading: &str, lines: &str) {
    let quote = if heading.contains(' ') { "\"" } else { "" };
    let _ = writeln!(page, ".SH {quote}{heading}{quote}\n.nf");
    for line in lines.lines() {
        let _ = writeln!(page, "\\&{}", escaped(line));
    }
    page.push_str(".fi\n");
}

/// One paragraph, with the text between backquotes in bold.
fn prose(text: &str) -> String {
    let parts = text
        .split('`')
        .map(escaped)
        .zip([false, true].into_iter().cycle());
    let parts = parts.map(|(part, is_code)| {
        if is_code {
            format!("\\fB{part}\\fR")
        } else {
            part
        }
    });
    format!("\\&{}", parts.collect::<String>())
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\e")
        .replace('-', "\\-")
        .replace('\'', "\\(aq")
}
