//! Puts Pacemaker's way before each step that Pacemaker would undo, or take for a failure.

use crate::admin::Problem;
use crate::admin::advice::Action;
use crate::admin::{Advice, repairs};

/// Returns the texts and commands, before and after an action, that keep Pacemaker from reacting.
fn detour(action: Action) -> Option<[[&'static str; 2]; 2]> {
    Some(match action {
        Action::Force => [
            ["stop Pacemaker on this host", "systemctl stop pacemaker"],
            [
                "once all hosts have rejoined, start Pacemaker",
                "systemctl start pacemaker",
            ],
        ],
        Action::Promote => [
            [
                "keep Pacemaker from reacting",
                "crm_attribute -n maintenance-mode -v true",
            ],
            [
                "give the control back to Pacemaker",
                "crm_resource --refresh && crm_attribute -n maintenance-mode -D",
            ],
        ],
        Action::StopNode => repairs::STANDBY,
        Action::AskPacemaker | Action::Other => return None,
    })
}

/// Amends the steps on those hosts that `is_managed`.
pub(in crate::admin::verdict) fn amend(cause: &mut Problem, is_managed: impl Fn(&str) -> bool) {
    // The node may have named Pacemaker's way itself.
    if cause.advice.first().map(|step| step.action) == Some(Action::AskPacemaker) {
        return;
    }
    for mut step in std::mem::take(&mut cause.advice) {
        match detour(step.action).filter(|_| is_managed(&step.host)) {
            // A step that can lose data is a choice, so its detour must not look like a step.
            Some(steps) if step.loses.is_some() => {
                let [before, after] = steps.map(|[text, run]| format!("{text} ({run})"));
                step.text += &format!("; before that, {before}; afterwards, {after}");
                cause.advice.push(step);
            }
            Some(steps) => {
                let [before, after] = steps.map(|[text, run]| Advice::run(&step.host, text, run));
                cause.advice.extend([before, step, after]);
            }
            None => cause.advice.push(step),
        }
    }
}
