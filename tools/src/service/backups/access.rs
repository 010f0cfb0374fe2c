//! Reads the file with restic's repository, its password and any keys of the storage.
//!
//! Operators also source that file in a shell. A line that a shell would read differently is
//! refused, because the two passwords would differ. No message repeats a value.

use std::collections::BTreeMap;
use std::path::Path;

use nbd_server::config::Config;

use crate::Failure;

pub(super) const REPOSITORY: &str = "RESTIC_REPOSITORY";
pub(super) const PASSWORDS: [&str; 3] = [
    "RESTIC_PASSWORD",
    "RESTIC_PASSWORD_FILE",
    "RESTIC_PASSWORD_COMMAND",
];

pub(super) type Variables = BTreeMap<String, String>;

pub(super) fn read(file: &Path) -> Result<Variables, Failure> {
    let shown = file.display();
    let bytes = Config::read(file).map_err(|_| {
        let why = std::fs::File::open(file).map_or_else(|e| e.to_string(), |_| "not a small file".into());
        Failure::Failed(format!(
            "cannot read {shown} ({why}); it needs the lines {REPOSITORY}=... and RESTIC_PASSWORD=..."
        ))
    })?;
    let text = Config::text(&bytes).ok_or_else(|| "save it as UTF-8".to_owned());
    text.and_then(|text| parse(&text))
        .map_err(|why| Failure::Failed(format!("{shown}: {why}")))
}

fn parse(text: &str) -> Result<Variables, String> {
    let mut variables = Variables::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim_ascii)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        let pair = line
            .strip_prefix("export ")
            .unwrap_or(line)
            .trim_ascii()
            .split_once('=');
        let Some((name, value)) = pair.filter(|(name, _)| is_name(name)) else {
            return Err(format!(
                "write line {number} as NAME='value', without spaces around the ="
            ));
        };
        let value =
            word(value).map_err(|why| format!("line {number} has {why}: write {name}='value'"))?;
        variables.insert(name.to_owned(), value);
    }
    variables.retain(|_, value| !value.is_empty());
    let place = variables
        .get(REPOSITORY)
        .map(|place| place.trim_start_matches("local:"));
    match place {
        None => Err(format!("add a line {REPOSITORY}=...")),
        Some(place) if !place.starts_with('/') && !place.contains(':') => Err(format!(
            "{REPOSITORY} must be an absolute path, or begin with a kind of storage such as s3:"
        )),
        _ if PASSWORDS.iter().any(|name| variables.contains_key(*name)) => Ok(variables),
        _ => Err("add a line RESTIC_PASSWORD=...".to_owned()),
    }
}

/// Reads one shell word without expansions, which a comment may follow.
fn word(text: &str) -> Result<String, &'static str> {
    let (mut word, mut quote, mut rest) = (String::new(), None, text.chars());
    while let Some(next) = rest.next() {
        match (quote, next) {
            (Some(open), _) if open == next => quote = None,
            (Some('\''), _) => word.push(next),
            (None, '\'' | '"') => quote = Some(next),
            (None, '\\') => word.push(rest.next().ok_or("a backslash at its end")?),
            (_, '\\') if rest.as_str().starts_with(['$', '`', '"', '\\']) => {
                word.extend(rest.next())
            }
            (None, '‘' | '’' | '“' | '”' | '„') => return Err("typographic quotes"),
            (None, ' ' | '\t') if rest.as_str().trim_start().starts_with('#') => break,
            (None, _) if next.is_whitespace() => return Err("a space outside quotes"),
            (_, '$' | '`') | (None, ';' | '&' | '|' | '<' | '>' | '(' | ')' | '~') => {
                return Err("a character that a shell would interpret");
            }
            _ => word.push(next),
        }
    }
    quote.map_or(Ok(word), |_| Err("an open quote"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_a_shell_reads_it_or_is_refused_without_being_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (value, expected) in [
            ("'se$c ret' # ours", Ok("se$c ret")),
            (r#""se\$c\r"'e'\'t#"#, Ok(r"se$c\re't#")),
            ("“secret”", Err("typographic")),
            ("secret two", Err("a space")),
            ("\"$secret\"", Err("interpret")),
            ("'secret", Err("open quote")),
            ("", Err("add a line RESTIC_PASSWORD")),
        ] {
            let text =
                format!("\u{feff}RESTIC_REPOSITORY=/r\r\n\r\nexport RESTIC_PASSWORD={value}\r\n");
            std::fs::write(&file, text).unwrap();
            match (
                read(file.path()).map_err(|failure| failure.line()),
                expected,
            ) {
                (Ok(found), Ok(password)) => assert_eq!(found["RESTIC_PASSWORD"], password),
                (Err(why), Err(words)) => {
                    assert!(why.contains(words) && !why.contains("secret"), "{why}")
                }
                other => panic!("{other:?}"),
            }
        }
        assert!(parse("RESTIC_REPOSITORY=here\nRESTIC_PASSWORD=x").is_err());
    }
}
