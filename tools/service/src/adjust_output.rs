//! Reads the output of `replctl adjust`. Other hosts may run any version, and give only this text,
//! so the words in this module must stay.

use std::path::Path;

pub(crate) const NEW_DATA: &str = "[service] has a new mount or directory";
pub(crate) const BAD_PROBE: &str = "the new probe would end the calls";
pub const CANNOT_START: &str = "the service cannot start here";
pub const UNTIL_NEXT_START: &str = "until its next start";

/// The meaning of one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line<'a> {
    /// `repld` already runs with the file.
    Unchanged,
    /// `[service]` would change.
    ChangesService,
    /// A directory has yet to be copied to the volume.
    NewData,
    /// The new probe fails. The text has the reason and the remedy.
    BadProbe(&'a str),
    CannotStart,
    /// The running service gets a change only at its next start.
    AwaitsStart,
    /// The Primary applies a change once all nodes have the file.
    AwaitsAllNodes,
    /// The host's version lacks a key of the file.
    UnknownKey,
    Other,
}

impl<'a> Line<'a> {
    pub fn of(text: &'a str) -> Self {
        if let Some(at) = text.find(BAD_PROBE) {
            return Self::BadProbe(&text[at..]);
        }
        let known = [
            ("unknown key", Self::UnknownKey),
            (NEW_DATA, Self::NewData),
            (CANNOT_START, Self::CannotStart),
            ("would change: [service]", Self::ChangesService),
            (UNTIL_NEXT_START, Self::AwaitsStart),
            ("once all nodes have the file", Self::AwaitsAllNodes),
        ];
        match known.into_iter().find(|(words, _)| text.contains(words)) {
            Some((_, line)) => line,
            None if text.trim_end() == "nothing has changed" => Self::Unchanged,
            None => Self::Other,
        }
    }
}

/// Returns the changes outside `[service]` that the output of a dry run announces.
pub(crate) fn changes_beside_service(output: &str) -> impl Iterator<Item = &str> {
    let lines = output
        .lines()
        .filter(|line| Line::of(line) != Line::ChangesService);
    lines.filter_map(|line| line.strip_prefix("would change: "))
}

/// Whether a line reports that the host lacks `file`.
pub(crate) fn lacks_file(text: &str, file: &Path) -> bool {
    text.contains(&format!("{} does not exist", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outdated::Remedy;

    #[test]
    fn only_announced_changes_outside_the_service_are_listed() {
        let output = "would change: [service]\nwould change: ack\nleft to do: wait\n";
        assert_eq!(Vec::from_iter(changes_beside_service(output)), ["ack"]);
    }

    #[test]
    fn the_messages_of_this_version_are_recognised() {
        let site = repl_testing::Site::new("a");
        assert_eq!(
            Line::of(&Remedy::Protect.advice(site.node())),
            Line::NewData
        );
        assert_eq!(Line::of(&Remedy::Reload.advice(site.node())), Line::Other);
        let advice = Remedy::CorrectProbe("unknown key".into()).advice(site.node());
        assert_eq!(
            Line::of(&format!("left to do: {advice}")),
            Line::BadProbe(&advice)
        );
        let error = nbd_server::config::Config::parse(&site.config.file, "later = 1").unwrap_err();
        assert_eq!(Line::of(&error.to_string()), Line::UnknownKey);
    }
}
