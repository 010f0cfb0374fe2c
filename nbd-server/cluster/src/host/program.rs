//! Finds out why a program that the config names cannot run, without running it.
//!
//! The kernel's errors mislead here: it reports "No such file or directory" for a script that
//! exists when the first line ends with a carriage return or names a missing interpreter.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::unistd::{AccessFlags, access};

use crate::host::shell::quoted;

/// The `PATH` of the programs that `repld` runs. It is also systemd's default for services.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The number of bytes that are inspected at the start of a program.
const HEAD_BYTES: u64 = 64 << 10;
/// The number of scripts that the kernel follows when an interpreter is itself a script.
const INTERPRETERS_MAX: u32 = 4;

/// Checks that a program can be started.
///
/// # Errors
/// The cause and the remedy, as a sentence that begins with the path.
pub fn check(path: &Path) -> Result<(), String> {
    check_nested(path, INTERPRETERS_MAX)
}

/// Explains why starting a program failed with `error`.
#[must_use]
pub fn start_error(path: &Path, error: &io::Error) -> String {
    // A bare name was looked up in PATH, so there is no single file to inspect.
    let cause = path.is_absolute().then(|| check(path).err()).flatten();
    match cause {
        Some(cause) => format!("the program cannot be run: {cause}"),
        None => format!("{} cannot be run: {error}", path.display()),
    }
}

/// Returns the start of a program's file. The result is empty if the path is not a readable regular
/// file.
#[must_use]
pub fn head(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    if path.is_file()
        && let Ok(file) = File::open(path)
    {
        // Bytes that were read before an error are still useful.
        let _ = file.take(HEAD_BYTES).read_to_end(&mut bytes);
    }
    bytes
}

fn check_nested(path: &Path, depth_left: u32) -> Result<(), String> {
    let fault = file_fault(path).or_else(|| content_fault(path, depth_left));
    fault.map_or(Ok(()), |fault| Err(format!("{} {fault}", path.display())))
}

fn file_fault(path: &Path) -> Option<String> {
    let quoted_path = quoted(&path.display().to_string());
    Some(match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match std::fs::read_link(path) {
            Ok(target) => format!(
                "is a link to {}, which does not exist; correct the link",
                target.display()
            ),
            Err(_) if quoted_path.contains(' ') => {
                "does not exist; the setting takes one path without \
                                             arguments, so put the command line into a script"
                    .to_owned()
            }
            Err(_) => "does not exist; install it, or correct the path".to_owned(),
        },
        Err(error) => format!("cannot be accessed: {error}"),
        Ok(file) if file.is_dir() => "is a directory; name the program itself".to_owned(),
        Ok(file) if !file.is_file() => "is not a regular file; name a program".to_owned(),
        Ok(file) if file.permissions().mode() & 0o111 == 0 => {
            format!("is not executable; run chmod +x {quoted_path}")
        }
        Ok(_) if access(path, AccessFlags::X_OK).is_err() => {
            "may not be executed by this user, or its file system is mounted noexec; move it to \
             /usr/local/sbin with mode 755"
                .to_owned()
        }
        Ok(file) if file.len() == 0 => "is empty; copy the program there again".to_owned(),
        Ok(_) => return None,
    })
}

fn content_fault(path: &Path, depth_left: u32) -> Option<String> {
    let quoted_path = quoted(&path.display().to_string());
    let head = head(path);
    Some(match head.as_slice() {
        // A binary may be executable without being readable.
        [] => return None,
        [0x7f, b'E', b'L', b'F', ..] => {
            let loader = elf_loader(&head).filter(|loader| !loader.exists())?;
            format!(
                "needs the loader {}, which does not exist; install a build for this system",
                loader.display()
            )
        }
        [0xef, 0xbb, 0xbf, ..] => format!(
            "begins with a byte-order mark (BOM), which hides its #! line; run \
             sed -i '1s/^\\xEF\\xBB\\xBF//; s/\\r$//' {quoted_path}"
        ),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'#', 0, ..] | [0, b'#', ..] => {
            "is saved as UTF-16; save it as UTF-8 without a byte-order mark and with Unix line ends"
                .to_owned()
        }
        [b'#', b'!', script @ ..] => return script_fault(script, &quoted_path, depth_left),
        _ => "has no #! line (shebang) at its very start; make #!/bin/sh, or another interpreter, \
              its first line"
            .to_owned(),
    })
}

/// Returns the reason why a script cannot start. `script` is the text after `#!`, and `quoted_path`
/// is the script's path, quoted for a shell.
fn script_fault(script: &[u8], quoted_path: &str, depth_left: u32) -> Option<String> {
    let mut lines = script.split(|byte| *byte == b'\n');
    let first = lines.next().unwrap_or_default();
    let words = first.split(|byte| matches!(byte, b' ' | b'\t'));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    // A shell also fails on CRLF lines below a repaired first line. Other languages accept them.
    let (crlf, lf): (Vec<_>, Vec<_>) = lines.partition(|line| line.ends_with(b"\r"));
    let is_shell = words.iter().any(|word| word.ends_with(b"sh"));
    if first.ends_with(b"\r") || (is_shell && !crlf.is_empty() && crlf.len() >= lf.len()) {
        return Some(format!(
            "has Windows line ends (CRLF): the carriage return becomes part of each line; run \
             sed -i 's/\\r$//' {quoted_path}"
        ));
    }
    if first.contains(&b'\r') {
        return Some(format!(
            "has a carriage return (CR) in place of line ends; run sed -i 's/\\r/\\n/g' {quoted_path}"
        ));
    }
    let Some((interpreter, arguments)) = words.split_first() else {
        return Some("names no interpreter after #!; use #!/bin/sh, for example".to_owned());
    };
    let Some(depth_left) = depth_left.checked_sub(1) else {
        return Some("is one of too many scripts that interpret each other".to_owned());
    };
    let interpreter = Path::new(OsStr::from_bytes(interpreter));
    if !interpreter.is_absolute() {
        return Some(format!(
            "names its interpreter {} without a full path; correct the #! line",
            interpreter.display()
        ));
    }
    if let Err(fault) = check_nested(interpreter, depth_left) {
        return Some(format!("cannot start: its interpreter {fault}"));
    }
    if !interpreter.ends_with("env") {
        return None;
    }
    let name = match arguments {
        [b"-S", name, ..] | [name] => name,
        // The kernel passes everything after the interpreter as one argument.
        [name, _, ..] if !name.starts_with(b"-") => {
            return Some("gives env several words in its #! line; use env -S there".to_owned());
        }
        _ => return None,
    };
    let is_name = !name.starts_with(b"-") && !name.contains(&b'=');
    let name = Path::new(OsStr::from_bytes(name));
    let is_in = |dir| file_fault(&Path::new(dir).join(name)).is_none();
    (is_name && !PATH.split(':').any(is_in)).then(|| {
        format!(
            "cannot start: its interpreter {} is not in {PATH}; install it, or put its full path after #!",
            name.display()
        )
    })
}

/// Returns the dynamic loader that a 64-bit little-endian ELF file names in its `PT_INTERP`
/// segment.
fn elf_loader(elf: &[u8]) -> Option<&Path> {
    const PT_INTERP: usize = 3;
    let number = |at: usize, bytes: usize| {
        let field = elf.get(at..at.checked_add(bytes)?)?;
        Some(field.iter().rfold(0, |sum, b| sum << 8 | usize::from(*b)))
    };
    if elf.get(4..6)? != [2, 1] {
        return None;
    }
    let (table, entry_bytes, entries) = (number(32, 8)?, number(54, 2)?, number(56, 2)?);
    let mut headers = (0..entries).filter_map(|n| table.checked_add(n * entry_bytes));
    let header = headers.find(|at| number(*at, 4) == Some(PT_INTERP))?;
    let text = elf.get(number(header + 8, 8)?..)?;
    let end = text.iter().position(|byte| *byte == 0)?;
    Some(Path::new(OsStr::from_bytes(&text[..end])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(bytes: &[u8], mode: u32) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("program");
        std::fs::write(&path, bytes).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        check(&path)
    }

    #[test]
    fn each_cause_is_named() {
        let cases: [(&[u8], &str); 12] = [
            (b"#!/bin/sh\r\ntrue\r\n", "CRLF"),
            (b"#!/usr/bin/env sh\r\ntrue\r\n", "CRLF"),
            (b"#!/bin/sh\ntrue\r\ntrue\r\n", "CRLF"),
            (b"#!/bin/sh\rtrue", "(CR)"),
            (b"\xef\xbb\xbf#!/bin/sh\n", "byte-order mark"),
            (b"\xff\xfe#\0!\0", "UTF-16"),
            (b"#!/no/such/shell\n", "/no/such/shell does not exist"),
            (b"#!/usr/bin/env no-such-shell\n", "no-such-shell is not in"),
            (b"#!/usr/bin/env sh -e\n", "env -S"),
            (b"#!sh\n", "full path"),
            (b"\n#!/bin/sh\n", "no #! line"),
            (b"", "is empty"),
        ];
        for (bytes, cause) in cases {
            let message = verdict(bytes, 0o755).unwrap_err();
            assert!(message.contains(cause), "{message}");
        }
        let message = verdict(b"#!/bin/sh\n", 0o644).unwrap_err();
        assert!(message.contains("chmod +x"), "{message}");
        assert!(check(Path::new("/")).unwrap_err().contains("directory"));
    }

    #[test]
    fn working_programs_pass() {
        for script in ["#!/bin/sh", "#! /bin/sh -e\n", "#!/usr/bin/env -S sh -e\n"] {
            assert_eq!(verdict(script.as_bytes(), 0o755), Ok(()));
        }
        assert_eq!(check(&std::env::current_exe().unwrap()), Ok(()));
    }

    #[test]
    fn a_binary_for_another_system_names_its_loader() {
        let mut elf = head(&std::env::current_exe().unwrap());
        // A static build of the tests has no loader to rename.
        if let Some(loader) = elf_loader(&elf).map(|path| path.as_os_str().as_bytes().to_vec()) {
            let at = elf.windows(loader.len()).position(|w| w == loader).unwrap();
            elf[at + 1] = b'X';
            assert!(verdict(&elf, 0o755).unwrap_err().contains("loader /X"));
        }
    }

    #[test]
    fn carriage_returns_harm_only_a_shell_and_only_on_half_of_its_lines() {
        for (script, passes) in [
            ("#!/bin/cat\na\r\nb\r\n", true),
            ("#!/bin/sh\na\r\nb\nc", true),
            ("#!/bin/sh\na\r\nb", false),
        ] {
            assert_eq!(
                verdict(script.as_bytes(), 0o755).is_ok(),
                passes,
                "{script:?}"
            );
        }
    }

    #[test]
    fn every_form_of_utf_16_and_every_incomplete_first_line_is_named() {
        let cases: [(&[u8], &str); 5] = [
            (b"\xfe\xff\0#", "UTF-16"),
            (b"#\0!\0", "UTF-16"),
            (b"\0#\0!", "UTF-16"),
            (b"#! \t\n", "names no interpreter"),
            (b"#!/usr/bin/env -S no-such-shell -e\n", "is not in"),
        ];
        for (bytes, cause) in cases {
            assert!(
                verdict(bytes, 0o755).unwrap_err().contains(cause),
                "{cause}"
            );
        }
        assert_eq!(verdict(b"#!/usr/bin/env -S A=1 sh\n", 0o755), Ok(()));
        assert!(
            check(Path::new("/nonexistent/a b"))
                .unwrap_err()
                .contains("without arguments")
        );
    }
}
