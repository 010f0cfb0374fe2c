//! Formats the results of the checks.

use repl_base::ui::explain;
use repl_base::ui::output::{counted, readable};

use super::{Item, Mark};

/// Returns one line for each item, and nothing else.
pub(super) fn for_scripts(items: &[Item]) -> String {
    let line = |(mut line, command): Item| {
        line.text
            .extend(command.map(|command| format!(": run {command}")));
        format!("{line}\n")
    };
    items.iter().cloned().map(line).collect()
}

/// Returns the result, the items that pass, and then the problems. These keep their order, because
/// one repair can depend on another.
pub(super) fn for_terminal(node: &str, items: &[Item], is_brief: bool) -> String {
    let (passed, problems): (Vec<_>, Vec<_>) =
        items.iter().partition(|(line, _)| line.mark == Mark::Pass);
    let failures = problems
        .iter()
        .filter(|(line, _)| line.mark == Mark::Fail)
        .count();
    let counts = [
        (failures, "failure"),
        (problems.len() - failures, "warning"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts =
        Vec::from_iter(counts.map(|(count, noun)| counted(*count as u64, noun))).join(" and ");
    let mut text = match (failures, problems.len()) {
        (0, 0) => format!("{node} passes the check.\n\n"),
        (0, _) => format!("{node} passes the check, but needs attention.\n\n"),
        _ => format!("{node} FAILS the check.\n\n"),
    };
    if is_brief {
        let mut names = Vec::new();
        for (line, _) in passed {
            if !names.contains(&line.what) && problems.iter().all(|(bad, _)| bad.what != line.what)
            {
                names.push(line.what);
            }
        }
        text += &readable(format!("ok    {}\n", names.join(", ")));
    } else {
        text.extend(passed.into_iter().map(shown));
    }
    if !problems.is_empty() {
        text += &format!("\n{counts}:\n");
        text.extend(problems.iter().copied().map(shown));
    }
    text + &explain::hint_for(&[], problems.iter().filter_map(|(line, _)| line.code))
}

/// A command has its own line, which is never wrapped.
fn shown((line, command): &Item) -> String {
    let below = command
        .as_ref()
        .map(|command| format!("    {}\n", repl_base::text::line(command)));
    readable(format!("{line}\n")) + &below.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::{Code, fail, pass, warning};
    use super::*;

    fn items() -> [Item; 5] {
        [
            (
                warning("update", Code::UpdateStep, "old"),
                Some("a && b".to_owned()),
            ),
            (pass("store", "db"), None),
            (pass("store", "logs"), None),
            (pass("peer", "b"), None),
            (fail("peer", Code::Unreachable, "c"), None),
        ]
    }

    #[test]
    fn a_script_gets_each_item_on_one_line_in_the_order_of_the_checks() {
        assert_eq!(
            for_scripts(&items()[..2]),
            "WARN  update    old: run a && b [update-step]\nok    store     db\n"
        );
    }

    #[test]
    fn a_terminal_gets_the_problems_last_and_no_ok_for_their_subjects() {
        let expected = "\
a FAILS the check.

ok    store

1 failure and 1 warning:
WARN  update    old [update-step]
    a && b
FAIL  peer      c [unreachable]
  what to do: replctl explain update-step unreachable
";
        assert_eq!(for_terminal("a", &items(), true), expected);
        assert_eq!(
            for_terminal("a", &items()[1..2], false),
            "a passes the check.\n\nok    store     db\n"
        );
    }
}
