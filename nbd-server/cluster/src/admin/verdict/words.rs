//! Joins names and texts into sentences.

/// Returns `text` after `lead`, or nothing if it is empty.
pub(super) fn after(lead: &str, text: &str) -> String {
    match text {
        "" => String::new(),
        text => format!("{lead}{text}"),
    }
}

/// Joins names into the subject of a sentence: `a is`, `a and b are`.
pub(super) fn are(names: &[&str]) -> String {
    match names {
        [one] => format!("{one} is"),
        [all @ .., last] => format!("{} and {last} are", all.join(", ")),
        [] => String::new(),
    }
}

/// Nodes and their faults: `a and b are down, c is behind`.
pub(super) fn list(faults: &[(&str, String)]) -> String {
    let sentence = |same: &[(&str, String)]| {
        let names: Vec<_> = same.iter().map(|(name, _)| *name).collect();
        format!("{} {}", are(&names), same[0].1)
    };
    Vec::from_iter(faults.chunk_by(|a, b| a.1 == b.1).map(sentence)).join(", ")
}
