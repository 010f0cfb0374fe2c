//! Formats the results of the checks as JSON. `docs/reference/contract.md` has the keys.

use repl_base::Failure;
use repl_base::ui::output::to_json;
use repl_cluster::admin::Problem;
use repl_cluster::config::Node;
use serde_json::{Value, json};

use crate::host::Line;

/// Returns one item for each line, in the order of the checks.
pub(super) fn text(node: &Node, lines: &[Line]) -> Result<String, Failure> {
    let mut problems = lines.iter().filter_map(|line| line.1.as_ref().err());
    let all = json!({
        "resource": node.resource,
        "node": node.name,
        "passed": !problems.any(Problem::is_failure),
        "items": Vec::from_iter(lines.iter().map(|line| item(&node.name, line))),
    });
    Ok(to_json(&all, true)? + "\n")
}

fn item(me: &str, (subject, outcome): &Line) -> Value {
    let problem = match outcome {
        Ok(found) => {
            return json!({"subject": subject, "result": "ok", "text": found, "problem": null});
        }
        Err(problem) => problem,
    };
    // A step for the host that has looked has no name yet.
    let mut named = problem.clone().on(me);
    named.node.clone_from(&problem.node);
    json!({
        "subject": subject,
        "result": if problem.is_failure() { "fail" } else { "warn" },
        "text": problem.to_string(),
        "problem": named,
    })
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Code;

    use super::*;

    #[test]
    fn only_a_failure_fails_the_check_and_each_step_has_its_host() {
        let site = repl_testing::Site::new("a");
        let old = Problem::warning(Code::UpdateStep, "old").run("renew it", "renew");
        let lines = [
            ("store", Ok("db".into())),
            ("update", Err(old)),
            ("peer", Err(Problem::failure(Code::Unreachable, "c"))),
        ];
        let parsed =
            |lines| serde_json::from_str::<Value>(&text(site.node(), lines).unwrap()).unwrap();
        let (passing, failing) = (parsed(&lines[..2]), parsed(&lines[..]));
        assert_eq!(passing["passed"], true);
        assert_eq!(failing["passed"], false);
        let items = &failing["items"];
        assert_eq!(
            [0, 1, 2].map(|at| items[at]["result"].as_str().unwrap()),
            ["ok", "warn", "fail"]
        );
        let step = json!({"host": "pbx-a", "text": "renew it", "command": "renew", "loses": null});
        let expected = json!({"code": "update-step", "severity": "degraded", "node": null, "text": "old", "remedy": "on pbx-a, renew it: run renew", "advice": [step]});
        assert_eq!(items[1]["problem"], expected);
    }
}
