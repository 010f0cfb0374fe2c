//! Puts Pacemaker's way before each step that Pacemaker would undo, or take for a failure.
//!
//! Nodes of any version send steps, so a step is known by its command.

use crate::admin::Advice;
use crate::admin::verdict::Cause;

/// How to keep Pacemaker from reacting to a command. Each step is a text and a command.
struct Detour {
    /// Parts of the commands that need the detour.
    commands: &'static [&'static str],
    before: [&'static str; 2],
    after: [&'static str; 2],
}

/// The first match counts.
const DETOURS: [Detour; 3] = [
    Detour {
        commands: &["replctl promote --force"],
        before: ["stop Pacemaker on this host", "systemctl stop pacemaker"],
        after: [
            "once all hosts have rejoined, start Pacemaker",
            "systemctl start pacemaker",
        ],
    },
    Detour {
        commands: &["replctl promote"],
        before: [
            "keep Pacemaker from reacting",
            "crm_attribute -n maintenance-mode -v true",
        ],
        after: [
            "give the control back to Pacemaker",
            "crm_resource --refresh && crm_attribute -n maintenance-mode -D",
        ],
    },
    Detour {
        commands: &[
            "systemctl restart repld@",
            "systemctl stop repld@",
            "replctl demote",
        ],
        before: [
            "let Pacemaker take its resources off this host",
            "crm_standby -v on && crm_resource --wait",
        ],
        after: ["give the host back to Pacemaker", "crm_standby -D"],
    },
];

/// Amends the steps on those hosts that `is_managed`.
pub(in crate::admin::verdict) fn amend(cause: &mut Cause, is_managed: impl Fn(&str) -> bool) {
    // The node may have named Pacemaker's way itself.
    let first = cause.advice.first().and_then(|step| step.command.as_ref());
    if first.is_some_and(|command| command.starts_with("crm_")) {
        return;
    }
    for mut step in std::mem::take(&mut cause.advice) {
        let command = step.command.as_deref().unwrap_or_default();
        let applies = |detour: &&Detour| detour.commands.iter().any(|c| command.contains(c));
        match DETOURS
            .iter()
            .find(applies)
            .filter(|_| is_managed(&step.host))
        {
            // A step that can lose data is a choice, so its detour must not look like a step.
            Some(Detour { before, after, .. }) if step.loses.is_some() => {
                let [before, after] = [before, after].map(|[text, run]| format!("{text} ({run})"));
                step.text += &format!("; before that, {before}; afterwards, {after}");
                cause.advice.push(step);
            }
            Some(Detour { before, after, .. }) => {
                let [before, after] =
                    [before, after].map(|[text, run]| Advice::run(&step.host, text, *run));
                cause.advice.extend([before, step, after]);
            }
            None => cause.advice.push(step),
        }
    }
}
