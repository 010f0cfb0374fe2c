//! Makes nodes that are no full members, and checks that the force is the last resort.

use integration::BOUND;
use repl_cluster::admin::{Membership, Status};

use crate::faults::Fault;
use crate::plan::Node;
use crate::site::Site;
use crate::verdict::{self, Verdict};
use crate::{Outcome, wait_for};

impl Site {
    /// A node that is `out` keeps running. The others are off, or they would soon be members again.
    pub(crate) fn give_membership(&mut self, node: Node, wanted: Membership) -> Outcome {
        let primary = self.await_writes("before a change of the membership")?;
        if wanted == Membership::Dropped {
            self.shut_down(node);
            if self.layout.witness().is_none() {
                self.demand(primary, &confirmation(node))?;
            }
        } else {
            self.demand(primary, &format!("replctl drop {node}"))?;
        }
        if wanted == Membership::Joining {
            self.await_writes("after the drop")?;
            // The Primary admits the node while it still seems connected, and then waits in vain.
            self.inject(Fault::Off(node));
            self.type_in(primary, &format!("replctl return {node} --timeout 1"));
        }
        let shown = || {
            let done = self.machine(primary).run("replctl status --json");
            let status: Status = serde_json::from_str(&done.stdout).ok()?;
            status
                .peers
                .iter()
                .find(|peer| peer.name == node)?
                .membership
        };
        if !wait_for(BOUND, || shown() == Some(wanted)) {
            return Err(format!("{node} is {:?} instead of {wanted}", shown()));
        }
        self.await_writes("with the new membership").map(drop)
    }
}

fn confirmation(node: Node) -> String {
    format!("echo {node} | replctl confirm-stopped {node}")
}

/// If the verdict advises only the force, tries `confirm-stopped` on each host, which must not end
/// the outage. A true confirmation that does not suffice has no effect.
pub(crate) fn expect_no_milder_remedy(site: &Site, verdict: &Verdict) -> Outcome {
    let advises = |words| {
        let mut commands = verdict.advice().filter_map(|step| step.command.as_deref());
        commands.any(|command| command.contains(words))
    };
    if !advises("promote --force") || advises("confirm-stopped") {
        return Ok(());
    }
    let hosts = || site.layout.hosts().iter().copied();
    for host in hosts().filter(|host| site.init(host).is_on()) {
        for off in hosts().filter(|off| site.init(off).is_off()) {
            if site.type_in(host, &confirmation(off)).code != 0 {
                continue;
            }
            site.type_in(host, "replctl promote --timeout 3");
            if verdict::read(site, host)?.serves.is_some() {
                return Err(format!(
                    "confirm-stopped {off} suffices on {host}, although: {}",
                    verdict.text
                ));
            }
        }
    }
    Ok(())
}
