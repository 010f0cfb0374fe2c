//! Reads the texts of released versions, which send no data in their place. No other module of the
//! tools decides by the words of a host.
//!
//! Those versions read this version's texts in the same way, so the words in this module must stay.

use repl_cluster::admin::adjusted::{Line, Meaning};

pub(crate) const NEW_DATA: &str = "[service] has a new mount or directory";
pub(crate) const BAD_PROBE: &str = "the new probe would end the calls";
pub const CANNOT_START: &str = "the service cannot start here";
pub const UNTIL_NEXT_START: &str = "until its next start";

/// Reads one line of `adjust`, up to 0.6.0.
pub(crate) fn adjust_line(text: &str) -> Line {
    let known = [
        (NEW_DATA, Meaning::NewData),
        (CANNOT_START, Meaning::CannotStart),
        (UNTIL_NEXT_START, Meaning::AwaitsStart),
        ("once all nodes have the file", Meaning::AwaitsAllNodes),
        ("nothing has changed", Meaning::Unchanged),
    ];
    let left = text.strip_prefix("left to do: ").unwrap_or_default();
    Line::new(text).means(if let Some(what) = text.strip_prefix("would change: ") {
        Line::change(what, true).meaning
    } else if let Some(at) = text.find(BAD_PROBE) {
        let why = text[at..].to_owned();
        Meaning::BadProbe { why }
    } else if let Some((_, meaning)) = known.into_iter().find(|(words, _)| text.contains(words)) {
        meaning
    } else if let Some((path, _)) = left.split_once(" does not exist") {
        Meaning::LacksFile { path: path.into() }
    } else {
        Meaning::Other
    })
}

/// Returns the outcome in the answer of `repld` to `adjust`. Up to 0.6.0 it has only the notice.
pub fn adjusted(notice: Option<String>, lines: Vec<Line>) -> Vec<Line> {
    match lines.is_empty() {
        true => Vec::from_iter(notice.unwrap_or_default().lines().map(adjust_line)),
        false => lines,
    }
}

/// Whether a host has refused a config because its version is older than one of the keys.
pub(crate) fn lacks_key(refusal: &str) -> bool {
    refusal.contains("unknown key")
}

/// Returns the first two numbers in the output of `replctl --version`.
pub fn version(output: &str) -> Option<[u32; 2]> {
    let mut numbers = output
        .strip_prefix("replctl ")?
        .split('.')
        .map(str::parse::<u32>);
    Some([numbers.next()?.ok()?, numbers.next()?.ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outdated::Remedy;

    #[test]
    fn the_notice_counts_only_without_lines() {
        let notice = "would change: [service]\nwould change: ack\nleft to do: wait\n\
                      left to do: /a b does not exist; install it\nnothing has changed\n";
        let meanings = |lines| {
            let lines = adjusted(Some(notice.into()), lines);
            Vec::from_iter(lines.into_iter().map(|line| line.meaning))
        };
        let expected = [
            Meaning::ChangesService,
            Meaning::Changes { what: "ack".into() },
            Meaning::Other,
            Meaning::LacksFile {
                path: "/a b".into(),
            },
            Meaning::Unchanged,
        ];
        assert_eq!(meanings(Vec::new()), expected);
        assert_eq!(meanings(vec![Line::new(NEW_DATA)]), [Meaning::Other]);
    }

    #[test]
    fn the_messages_of_this_version_are_recognised() {
        let site = repl_testing::Site::new("a");
        let bad_probe = Remedy::CorrectProbe("unknown key".into());
        for remedy in [Remedy::Protect, Remedy::Reload, bad_probe] {
            let line = remedy.line(site.node());
            assert_eq!(adjust_line(&line.text), line);
        }
        let error =
            repl_cluster::config::Config::parse(&site.config.file, "later = 1").unwrap_err();
        assert!(lacks_key(&error.to_string()));
    }

    #[test]
    fn a_version_is_compared_by_its_numbers() {
        assert_eq!(version("replctl 0.10.1\n"), Some([0, 10]));
        assert_eq!(version(""), None);
    }
}
