//! Asterisk's console and settings.

pub(super) mod console;
pub(super) mod offer;
mod sections;
mod side_settings;
pub mod transports;

use std::path::{Path, PathBuf};

use repl_base::system::paths::{paths_in, settings_text};

use super::{CallConsole, total};

impl CallConsole for console::Console {
    fn show_calls(&mut self, may_permit_stop: bool) -> Option<String> {
        // The end of an answer is only guessed on this connection, so a stop relies on the client.
        (!may_permit_stop).then(|| self.show_channels())?
    }

    fn count_in(&self, output: &str) -> Option<u32> {
        // A transferred call runs no dial plan, so it shows only as channels. The channel for text
        // messages stays for ever.
        let has_queue = output
            .lines()
            .any(|line| line.trim().starts_with("Message/"));
        let has_channel = total(output, " active channel")? > has_queue.into();
        Some(total(output, " active call")?.max(has_channel.into()))
    }
}

/// Returns the existing paths that the settings in `dir` mention, such as certificates, music and
/// scripts. Each comes with the file that names it.
pub(crate) fn mentioned(dir: &Path) -> Vec<(PathBuf, PathBuf)> {
    let mut found = Vec::new();
    for file in paths_in(dir).filter(|f| f.extension().is_some_and(|e| e == "conf") && f.is_file())
    {
        let text = settings_text(&file);
        let ends_word = |c: char| c.is_whitespace() || "=>(),\"'&|".contains(c);
        let lines = text.lines().filter_map(|line| line.split(';').next());
        let words = lines.flat_map(|line| line.split(ends_word));
        for word in words.map(Path::new).filter(|word| word.is_absolute()) {
            // The end of a path may be a variable, or a sound's name without its extension.
            let real = word.ancestors().find_map(|path| path.canonicalize().ok());
            found.extend(real.map(|path| (path, file.clone())));
        }
    }
    found.sort();
    found
}
