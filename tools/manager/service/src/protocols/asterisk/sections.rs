//! Reads the sections of one of Asterisk's files, with its templates and included files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use repl_base::system::paths::{paths_in, real};

use crate::protocols::file_text;

/// The most files that are read. This also ends a circle of `#include` lines.
const FILES_MAX: usize = 1000;

pub(super) struct Section {
    pub(super) name: String,
    pub(super) file: PathBuf,
    pub(super) is_template: bool,
    pub(super) keys: BTreeMap<String, String>,
    /// The value and the file of each `register` line, which is a key that repeats.
    pub(super) registers: Vec<(String, PathBuf)>,
}

#[derive(Default)]
pub(super) struct Reader {
    pub(super) sections: Vec<Section>,
    pub(super) files: Vec<PathBuf>,
    /// The files that exist and cannot be read, each with the cause.
    pub(super) unread: Vec<(PathBuf, String)>,
}

impl Reader {
    /// Reads the file `name` in `dir`.
    pub(super) fn of(dir: &Path, name: &str) -> Self {
        let mut reader = Self::default();
        reader.read(dir, &dir.join(name));
        reader
    }

    fn read(&mut self, dir: &Path, file: &Path) {
        if self.files.len() >= FILES_MAX {
            return;
        }
        self.files.push(file.to_owned());
        let text = match file_text(file) {
            Ok(text) => text,
            Err(why) => {
                return self
                    .unread
                    .push((file.to_owned(), repl_base::text::line(why)));
            }
        };
        let mut is_comment = false;
        for line in text.trim_start_matches('\u{feff}').lines() {
            let (code, comment) = line.split_once(';').unwrap_or((line, ""));
            let code = if is_comment { "" } else { code.trim() };
            is_comment |= comment.starts_with("--") && !comment.starts_with("---");
            is_comment &= !line.contains("--;");
            if let Some(name) = code
                .strip_prefix("#include")
                .or(code.strip_prefix("#tryinclude"))
            {
                let pattern = dir.join(name.trim().trim_matches(['"', '<', '>']));
                matching(&pattern)
                    .iter()
                    .for_each(|file| self.read(dir, file));
            } else if let Some((name, rest)) =
                code.strip_prefix('[').and_then(|c| c.split_once(']'))
            {
                self.begin(name, rest.trim_matches(['(', ')']), file);
            } else if let (Some((key, value)), Some(last)) =
                (code.split_once('='), self.sections.last_mut())
            {
                let value = value.trim_start_matches('>').trim();
                if key.trim() == "register" {
                    last.registers.push((value.to_owned(), file.to_owned()));
                }
                last.keys
                    .insert(key.trim().to_lowercase(), value.to_lowercase());
            }
        }
    }

    /// Begins a section. An option is `!` for a template, `+` to continue, or a template's name.
    fn begin(&mut self, name: &str, options: &str, file: &Path) {
        let (mut keys, mut registers) = (BTreeMap::new(), Vec::new());
        for option in options.split(',').map(str::trim) {
            let find = |name| self.sections.iter().position(|s| s.name == name);
            if let Some(earlier) = option.starts_with('+').then(|| find(name)).flatten() {
                let earlier = self.sections.remove(earlier);
                keys.extend(earlier.keys);
                registers.extend(earlier.registers);
            } else if let Some(template) = find(option) {
                keys.extend(self.sections[template].keys.clone());
            }
        }
        let (name, file, is_template) = (name.to_owned(), file.to_owned(), options.contains('!'));
        self.sections.push(Section {
            name,
            file,
            is_template,
            keys,
            registers,
        });
    }
}

/// Reads an address to which a server binds. `port` applies if the text has none.
pub(super) fn bind_address(text: &str, port: u16) -> Option<SocketAddr> {
    let ip = text.trim_matches(['[', ']']).parse();
    text.parse().or(ip.map(|ip| SocketAddr::new(ip, port))).ok()
}

/// Expands one `*` in the last part of a path.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let text = pattern.to_string_lossy();
    let (Some((start, end)), Some(dir)) = (text.split_once('*'), pattern.parent()) else {
        return vec![pattern.to_owned()];
    };
    let mut files = Vec::from_iter(paths_in(dir));
    files.retain(|file| {
        file.to_str()
            .is_some_and(|f| f.starts_with(start) && f.ends_with(end))
    });
    files.sort();
    files
}

/// Returns the sections of the file `name` in `dir`, without templates. An included file elsewhere
/// does not count: its absence on another host must not look like a deleted setting.
pub(super) fn replicated(dir: &Path, name: &str) -> Result<Vec<Section>, String> {
    let (mut reader, real_dir) = (Reader::of(dir, name), real(dir));
    reader
        .files
        .retain(|file| !real(file).starts_with(&real_dir));
    let counts = |file: &PathBuf| !reader.files.contains(file);
    if let Some((_, why)) = reader.unread.into_iter().find(|(file, _)| counts(file)) {
        return Err(why);
    }
    let mut sections = reader.sections;
    sections.retain(|section| !section.is_template && counts(&section.file));
    for section in &mut sections {
        section.registers.retain(|(_, file)| counts(file));
    }
    Ok(sections)
}
