//! Carries the outcome of a host's `adjust` to `adjust --all`.

use nbd_server::internal::admin::adjusted::{self, Line};
use repl_base::Failure;
use repl_base::ui::output::{print, readable};

use crate::released;

/// Makes `adjust` print each line as JSON. A released version would refuse an option.
const AS_JSON: &str = "REPLICATOR_ADJUST_JSON";

/// Returns the script that asks the `adjust` in `command` for data.
pub(super) fn ask(command: &str) -> String {
    format!("{AS_JSON}=1 {command}")
}

/// Prints the outcome of `adjust`, in the form that its caller has asked for.
pub fn print_outcome(lines: &[Line]) -> Result<(), Failure> {
    let json = |line| serde_json::json!(line).to_string() + "\n";
    let text = match std::env::var_os(AS_JSON) {
        Some(_) => lines.iter().map(json).collect(),
        None => readable(adjusted::text(lines)),
    };
    print(&text).map(drop)
}

/// Reads that output, from a host of any version.
pub(super) fn read(output: &[u8]) -> Vec<Line> {
    let line =
        |text: &str| serde_json::from_str(text).unwrap_or_else(|_| released::adjust_line(text));
    String::from_utf8_lossy(output).lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use nbd_server::internal::admin::adjusted::Meaning;

    use super::*;

    #[test]
    fn the_words_of_a_line_count_only_if_it_comes_without_data() {
        let text = released::CANNOT_START;
        let sent = Line::new(text).means(Meaning::AwaitsStart);
        let output = format!("{}\n{text}\n", serde_json::json!(sent));
        let expected = [sent, Line::new(text).means(Meaning::CannotStart)];
        assert_eq!(read(output.as_bytes()), expected);
    }
}
