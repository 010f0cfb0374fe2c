//! Generates a user's entry for `[web.passwords]` in the config.

use std::io::{BufRead, Read};

use repl_base::Failure;
use repl_base::ui::hidden::Hidden;
use repl_base::ui::output::print;

use super::login::{PASSWORD_BYTES_MAX, hash};

/// Reads a password from standard input, and prints the config line for the user `name`.
pub fn hash_password(name: &str) -> Result<(), Failure> {
    let known = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.bytes().all(known) {
        return Err(usage!(
            "a user name may contain only letters, digits, '.', '_' and '-', and must start with \
             a letter or digit"
        ));
    }
    let password = read(name)?;
    // The password may come from a file that an editor saved with a BOM and CRLF.
    let password = password.trim_start_matches('\u{feff}');
    let password = password.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(usage!(
            "the password must be one line of 1 to {PASSWORD_BYTES_MAX} bytes on standard input"
        ));
    }
    let hash = hash(password).map_err(Failure::Failed)?;
    // Quote the name, because TOML would parse an unquoted name with a dot as a table.
    print(&format!("\"{name}\" = \"{hash}\"\n")).map(drop)
}

/// Reads one line from standard input. On a terminal, asks for it twice and turns echo off.
fn read(name: &str) -> Result<String, Failure> {
    let failed =
        |error: std::io::Error| failed!("cannot read the password from standard input: {error}");
    let line = || {
        let mut line = String::new();
        let mut input = std::io::stdin().lock().take(PASSWORD_BYTES_MAX as u64 + 3);
        input.read_line(&mut line).map(|_| line).map_err(failed)
    };
    let hidden = Hidden::ask(&format!("Password for {name}: ")).map_err(failed)?;
    let password = line()?;
    if hidden.is_some() {
        repl_base::text::to_stderr("\nRepeat the password: ");
        if line()? != password {
            bail!("the two passwords differ. Run the command again");
        }
    }
    Ok(password)
}
