//! Explains a missing quorum: which nodes did not answer, and which answered but do not count.

use super::Replica;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing, majority};
use crate::quorum::{Said, newest_log};
use crate::wire::frame::Report;

impl<M: Memory> Replica<M> {
    /// Why `answers` are no quorum under `config`, and the way out. Each part begins with "; ".
    pub(super) fn explain_shortfall(&self, config: &ClusterConfig, answers: &[Said]) -> String {
        let mut text = String::new();
        if answers.len() < self.env.nodes().count() {
            text += &format!("; missing: {}", self.missing(answers));
        }
        let counts = |r: &Report| config.standing(r.incarnation).is_some_and(Standing::counts);
        let is_new = |r: &Report| r.fresh || config.standing(r.incarnation).is_none();
        let is_damaged = |r: &Report| !is_new(r) && r.damaged;
        let is_dropped = |r: &Report| !is_new(r) && !r.damaged && !counts(r);
        let causes = [
            (
                &is_new as &dyn Fn(&Report) -> bool,
                "created anew, without data or vote",
            ),
            (&is_damaged, "not counted because of a damaged journal"),
            (&is_dropped, "dropped or not admitted yet"),
        ];
        for (applies, cause) in causes {
            let nodes = answers.iter().filter(|(_, r)| applies(r)).map(|(n, _)| *n);
            if nodes.clone().next().is_some() {
                text += &format!("; {cause}: {}", self.names(nodes));
            }
        }

        // Only a Primary can restore such a node, so waiting for it never brings a quorum.
        let is_lost = |entry: &Standing| {
            let mut same_name = answers
                .iter()
                .filter(|(n, _)| self.env.name(*n) == entry.name);
            same_name.any(|(_, r)| r.incarnation != entry.incarnation || r.fresh || r.damaged)
        };
        let left = || config.nodes.iter().filter(|entry| !is_lost(entry));
        let members_needed = config.members() + 1 - majority(config.members());
        let is_possible = left().filter(|n| n.voter).count() >= majority(config.voters())
            && left().filter(|n| n.member).count() >= members_needed;
        text += &self.confirmation_hint(config);
        if is_possible {
            if answers.len() < self.env.nodes().count() {
                text +=
                    "; if the missing hosts are gone for good, see `replctl explain hosts-lost`";
            }
            return text;
        }
        let data_nodes = answers.iter();
        let data_nodes = data_nodes.filter(|(n, _)| !self.env.config().is_witness(*n));
        if let Some((best, _)) = newest_log(config, data_nodes) {
            let name = self.env.name(*best);
            text += &format!(
                ". Waiting brings no majority. Acknowledged writes that {name} did not receive \
                 are lost if you go on without the old disks of the others. If those disks are \
                 gone for good and no missing node has newer data, run `replctl promote --force` \
                 on {name}, then `replctl replace NODE` there for each new node"
            );
        }
        text + "; see `replctl explain hosts-lost` first"
    }
}
