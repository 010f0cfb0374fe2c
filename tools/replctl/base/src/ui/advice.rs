//! The command of a step of advice, as every screen shows it.
//!
//! People paste such a line, so one that can lose data must still ask. Nodes of all versions send
//! only the complete line, which is why the answer is removed here.

use repl_cluster::admin::Advice;

/// Returns the step's command. If the step can lose data, the command lacks its confirmation.
pub fn shown_command(step: &Advice) -> Option<String> {
    let line = step.command.as_ref()?;
    if step.loses.is_none() {
        return Some(line.clone());
    }
    let words = words(line);
    let commands = words.split(|word| *word == "&&").map(unanswered);
    Some(Vec::from_iter(commands).join(" && "))
}

fn unanswered(words: &[&str]) -> String {
    let command = match (words, words.iter().position(|word| *word == "|")) {
        (["echo" | "printf", ..], Some(pipe)) => &words[pipe + 1..],
        _ => words,
    };
    match command {
        ["replctl" | "repl-witness", ..] => {
            Vec::from_iter(command.iter().copied().filter(|word| *word != "--yes")).join(" ")
        }
        _ => words.join(" "),
    }
}

/// Splits a line whose words `shell::quoted` has written. The words keep their quotes.
fn words(line: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let ends_word = |character| {
        match character {
            _ if is_escaped => is_escaped = false,
            '\'' => is_quoted = !is_quoted,
            '\\' => is_escaped = !is_quoted,
            ' ' => return !is_quoted,
            _ => {}
        }
        false
    };
    line.split(ends_word).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_of_a_step_that_can_lose_data_is_left_out() {
        // The brackets enclose the answers, in each form that a release sends.
        for marked in [
            "[echo pbx | ]replctl promote --force",
            r"[printf '%s\n' pbx a | ]replctl promote --force",
            "replctl demote --force && [echo pbx | ]replctl invalidate --force",
            "[echo a | ]replctl confirm-stopped a && replctl promote",
            "[echo 'a | b' | ]repl-witness restore-vote 'a | b'",
            "replctl adjust --all[ --yes] --config /x.toml",
            r"replctl files drop '/it'\''s  --yes && echo a | replctl \'[ --yes]",
            "echo a | tee /x && rm -- --yes",
        ] {
            let (complete, parts) = (marked.replace(['[', ']'], ""), marked.split(['[', ']']));
            let step = Advice::run("a", "repair", &complete);
            assert_eq!(shown_command(&step), Some(complete));
            assert_eq!(
                shown_command(&step.losing("data")),
                Some(parts.step_by(2).collect())
            );
        }
    }
}
