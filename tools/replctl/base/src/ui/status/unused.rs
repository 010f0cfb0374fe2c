//! Formats the status of a disk that nothing uses, with the choices that this host has.

use repl_cluster::admin::verdict::Unused;
use repl_cluster::admin::{Advice, Code, Judgement};
use repl_cluster::config::{Config, Node, NodeRole};

use super::paragraphs;

/// Formats the screen on the host of `me`. `unit` is the unit of `repld`, if one reads this config.
pub fn screen(
    config: &Config,
    me: &Node,
    unit: Option<&str>,
    verdict: &Judgement,
    why: Unused,
    colour: bool,
) -> String {
    let mut causes = verdict.causes.clone();
    for cause in &mut causes {
        if cause.is(Code::NoPrimary)
            && let Some(step) = cause.advice.first()
        {
            let host = if me.role == NodeRole::Data {
                &me.name
            } else {
                &step.host
            };
            cause.advice = choices(config, host, unit, why);
            "this is no outage; choose one of these steps".clone_into(&mut cause.text);
        } else if cause.is(Code::NodeDown)
            && why == Unused::New
            && let Some(node) = &cause.node
        {
            let text = "if it is not set up yet, run the commands that replctl init has printed";
            cause.advice.insert(0, Advice::manual(node, text));
        }
    }
    format!(
        "{} is not in use: {}{}",
        config.resource,
        verdict.outlook,
        paragraphs(&causes, colour)
    )
}

fn choices(config: &Config, host: &str, unit: Option<&str>, why: Unused) -> Vec<Advice> {
    let replctl = |text, arguments| Advice::replctl(config, host, text, arguments);
    let mut steps = Vec::new();
    // `protect` works only with a config that the units read.
    if let Some(unit) = unit {
        if why == Unused::Reverted {
            let text = "if you no longer need the disk, stop it here and on the other hosts";
            steps.push(Advice::run(
                host,
                text,
                format!("systemctl disable --now {unit}"),
            ));
        }
        steps.push(replctl(
            "if the phone system runs on this host, protect it",
            "protect --address VIRTUAL_IP/PREFIX",
        ));
    }
    steps.push(replctl(
        "for a plain disk, or to format it for Pacemaker, promote this node",
        "promote",
    ));
    steps
}
