//! Reads the file with restic's repository, its password and any keys of the storage.
//!
//! Operators also source that file in a shell. A line that a shell would read differently is
//! refused, because the two passwords would differ. No message repeats a value.

use std::collections::BTreeMap;
use std::path::Path;

use repl_base::Failure;
use repl_cluster::config::{Config, decode};

pub(super) const REPOSITORY: &str = "RESTIC_REPOSITORY";
pub(super) const REPOSITORY_FILE: &str = "RESTIC_REPOSITORY_FILE";
pub(super) const PASSWORDS: [&str; 3] = [
    "RESTIC_PASSWORD",
    "RESTIC_PASSWORD_FILE",
    "RESTIC_PASSWORD_COMMAND",
];

/// The variables that name a file without which the repository does not open.
pub(super) const FILES: [&str; 7] = [
    REPOSITORY_FILE,
    "RESTIC_PASSWORD_FILE",
    "RESTIC_CACERT",
    "RESTIC_TLS_CLIENT_CERT",
    "AWS_SHARED_CREDENTIALS_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "RCLONE_CONFIG",
];
/// How the names of the storage providers' variables begin.
const PROVIDERS: [&str; 8] = [
    "AWS_",
    "AZURE_",
    "B2_",
    "GOOGLE_",
    "OS_",
    "ST_",
    "RCLONE_",
    "RESTIC_REST_",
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
    let text =
        decode(&bytes).map_err(|cause| format!("it {cause}; save it as UTF-8 with Unix line ends"));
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
    if let Some(file) = variables
        .get(REPOSITORY_FILE)
        .filter(|_| !variables.contains_key(REPOSITORY))
    {
        let bytes = Config::read(Path::new(file)).ok();
        let place = bytes.and_then(|bytes| Some(Config::text(&bytes)?.trim().to_owned()));
        let place = place.ok_or(format!("cannot read the file that {REPOSITORY_FILE} names"))?;
        variables.insert(REPOSITORY.to_owned(), place);
    }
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

/// Returns a variable whose path is relative. restic would look for that file on the volumes.
pub(super) fn relative_path(variables: &Variables) -> Option<&'static str> {
    let is_relative = |name: &&str| {
        variables
            .get(*name)
            .is_some_and(|path| !path.starts_with('/'))
    };
    FILES.into_iter().find(is_relative)
}

/// Names all that opens the repository, except the file with the `variables`. `inherited` has the
/// names in this process's environment.
pub(super) fn other_needs(
    variables: &Variables,
    inherited: impl Iterator<Item = String>,
) -> Vec<String> {
    let file = |name: &&str| Some(format!("{} ({name})", variables.get(*name)?));
    let mut needs = Vec::from_iter(FILES.iter().filter_map(file));
    let has = |name: &str| variables.contains_key(name);
    if has("RESTIC_PASSWORD_COMMAND") {
        needs.push("the password that RESTIC_PASSWORD_COMMAND prints".to_owned());
    }
    let login = match variables[REPOSITORY].split([':', '/']).next() {
        Some("" | "local") => Some("the address and the login of the share, as in /etc/fstab"),
        Some("sftp") => Some("root's ssh key, config and known_hosts, from /root/.ssh"),
        Some("rclone") if !has("RCLONE_CONFIG") => {
            Some("rclone's config, which `rclone config file` names")
        }
        Some("s3") if !has("AWS_SECRET_ACCESS_KEY") && !has("AWS_SHARED_CREDENTIALS_FILE") => {
            Some("the keys of the bucket, as in /root/.aws, or a role for new hosts")
        }
        Some("gs") if !has("GOOGLE_APPLICATION_CREDENTIALS") => Some("an account for the bucket"),
        Some("azure") if !has("AZURE_ACCOUNT_KEY") && !has("AZURE_ACCOUNT_SAS") => {
            Some("an account for the container")
        }
        _ => None,
    };
    needs.extend(login.map(str::to_owned));
    let is_used = |name: &String| !has(name) && PROVIDERS.iter().any(|p| name.starts_with(p));
    needs.extend(inherited.filter(is_used).map(|name| {
        format!("${name} from this shell, if restic needs it; add it to the file for the timer")
    }));
    needs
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
    fn each_file_and_login_that_opens_the_repository_is_named_but_no_secret() {
        let place = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&place, "\u{feff}sftp:nas:/r\r\n").unwrap();
        let text = format!(
            "{REPOSITORY_FILE}={}\nRESTIC_PASSWORD_COMMAND='echo secret'\nRESTIC_CACERT=ca.pem",
            place.path().display()
        );
        let variables = parse(&text).unwrap();
        assert_eq!(variables[REPOSITORY], "sftp:nas:/r");
        assert_eq!(relative_path(&variables), Some("RESTIC_CACERT"));
        let inherited = ["HOME", "B2_ACCOUNT_KEY"].map(str::to_owned);
        let needs = other_needs(&variables, inherited.into_iter()).join("\n");
        for word in [REPOSITORY_FILE, "COMMAND", "ca.pem", "ssh key", "B2_"] {
            assert!(needs.contains(word), "{word}: {needs}");
        }
        assert!(!needs.contains("secret") && !needs.contains("HOME"));
    }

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
