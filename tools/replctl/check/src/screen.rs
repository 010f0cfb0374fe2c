//! Formats the results of the checks.

use repl_base::text;
use repl_base::ui::explain;
use repl_base::ui::output::{counted, readable};
use repl_cluster::admin::Problem;

use crate::host::Line;

/// Returns one line for each outcome, and nothing else.
pub(super) fn for_scripts(lines: &[Line]) -> String {
    String::from_iter(lines.iter().map(|line| row(line, Problem::to_string)))
}

fn row((subject, outcome): &Line, words: fn(&Problem) -> String) -> String {
    match outcome {
        Ok(found) => format!("ok    {subject:<9} {}\n", text::line(found)),
        Err(problem) => {
            let mark = if problem.is_failure() { "FAIL" } else { "WARN" };
            let (words, code) = (text::line(words(problem)), problem.code_name());
            format!("{mark}  {subject:<9} {words} [{code}]\n")
        }
    }
}

/// Returns the result, the lines that pass, and then the problems. These keep their order, because
/// one repair can depend on another.
pub(super) fn for_terminal(node: &str, lines: &[Line], is_brief: bool) -> String {
    let (passed, problems): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.1.is_ok());
    let each = || lines.iter().filter_map(|line| line.1.as_ref().err());
    let failures = each().filter(|problem| problem.is_failure()).count();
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
        for (subject, _) in passed {
            if !names.contains(subject) && problems.iter().all(|(bad, _)| bad != subject) {
                names.push(*subject);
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
    text + &explain::hint_for(&[], each().map(|problem| problem.code))
}

/// A command has its own line, which is never wrapped.
fn shown(line: &Line) -> String {
    let steps = line.1.as_ref().err();
    let steps = steps.into_iter().flat_map(|problem| &problem.advice);
    let harmless = steps.filter(|step| step.loses.is_none());
    let commands = harmless.filter_map(|step| step.command.as_ref());
    let below = commands.map(|command| format!("    {}\n", text::line(command)));
    readable(row(line, without_commands)) + &String::from_iter(below)
}

fn without_commands(problem: &Problem) -> String {
    let mut problem = problem.clone();
    problem
        .advice
        .iter_mut()
        .for_each(|step| step.command = None);
    problem.to_string()
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Code;

    use super::*;

    fn items() -> [Line; 5] {
        let old = Problem::warning(Code::UpdateStep, "old").run("renew it", "a && b");
        [
            ("update", Err(old)),
            ("store", Ok("db".into())),
            ("store", Ok("logs".into())),
            ("peer", Ok("b".into())),
            ("peer", Err(Problem::failure(Code::Unreachable, "c"))),
        ]
    }

    #[test]
    fn a_step_by_hand_is_part_of_the_sentence_on_both_screens() {
        let problem = Problem::failure(Code::InUse, "a: b").fix("stop it");
        let (lines, expected) = (
            [("store", Err(problem))],
            "FAIL  store     a: b; stop it [in-use]\n",
        );
        assert_eq!(for_scripts(&lines), expected);
        assert!(for_terminal("a", &lines, true).contains(expected));
    }

    #[test]
    fn a_script_gets_each_item_on_one_line_in_the_order_of_the_checks() {
        assert_eq!(
            for_scripts(&items()[..2]),
            "WARN  update    old; renew it: run a && b [update-step]\nok    store     db\n"
        );
    }

    #[test]
    fn a_terminal_gets_the_problems_last_and_no_ok_for_their_subjects() {
        let expected = "\
a FAILS the check.

ok    store

1 failure and 1 warning:
WARN  update    old: renew it [update-step]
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
