//! Decides which volume goes to which point, for `--to`, `--finish` and `--abandon`.

use repl_base::Failure;
use repl_base::ui::when::{Chosen, Clock, NoPoint, When};
use repl_cluster::admin::{Status, VolumeStatus};
use repl_cluster::node::rewind::state::Goal;
use repl_cluster::node::rewind::trail::{self, Progress};
use repl_cluster::startup::superblock;
use repl_volume::undo::{others, select};
use replicator::meta::volumes::Volumes;
use replicator::types::VolumeId;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::point::Point;
use replicator::write_lease::LeaseNumber;

use super::site::Site;

/// One volume's part in a run.
pub(super) struct Part {
    pub(super) name: String,
    pub(super) id: VolumeId,
    /// The lease of an unfinished rewind, and how far that has come.
    pub(super) former: Option<(u32, Progress)>,
    /// The point before the unfinished rewind, if this node has it.
    pub(super) start: Option<Point>,
    /// `None` if the volume is only unlocked.
    pub(super) target: Option<Point>,
}

impl Part {
    /// Whether an earlier run may have left the volume half rewound.
    pub(super) fn is_partial(&self) -> bool {
        self.former
            .is_some_and(|(_, progress)| progress != Progress::Over)
    }
}

/// The work of one run.
pub(super) struct Plan {
    pub(super) parts: Vec<Part>,
    pub(super) goal: Goal,
    /// The effect to confirm; empty if nothing can be lost.
    pub(super) loss: String,
    /// The lines that report the success.
    pub(super) outcome: String,
}

impl Plan {
    /// Whether a volume is unlocked although it may be half rewound.
    pub(super) fn leaves_damage(&self) -> bool {
        self.parts
            .iter()
            .any(|part| part.is_partial() && part.target.is_none())
    }
}

pub(super) struct Planner<'a> {
    site: &'a Site<'a>,
    report: &'a Status,
    volumes: Volumes,
    /// The points of the node, or why it has none.
    catalogue: Result<Catalogue, Failure>,
    clock: Clock,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        site: &'a Site<'a>,
        report: &'a Status,
        clock: Clock,
    ) -> Result<Self, Failure> {
        let catalogue = site.points().map(|(_, catalogue)| catalogue);
        let has_all =
            |found: &Volumes| report.volumes.iter().all(|v| found.find(&v.name).is_some());
        let Some(volumes) = superblock(site.node)
            .map(|found| found.volumes)
            .filter(has_all)
        else {
            bail!("the volumes have just changed, or the metadata is unreadable: try again");
        };
        Ok(Self {
            site,
            report,
            volumes,
            catalogue,
            clock,
        })
    }

    fn points(&self) -> &[Point] {
        self.catalogue.as_ref().map_or(&[], |found| &found.points)
    }

    /// Plans a rewind of the `named` volumes, or of all.
    pub(super) fn to(&self, when: &When, named: &[String]) -> Result<Plan, Failure> {
        let known = Vec::from_iter(self.report.volumes.iter().map(|v| v.name.as_str()));
        if let Some(name) = named.iter().find(|name| !known.contains(&name.as_str())) {
            let known = known.join(", ");
            return Err(usage!(
                "there is no volume {name:?}; the volumes are {known}"
            ));
        }
        let point = self.choose(when)?;
        let mut parts = Vec::new();
        for volume in &self.report.volumes {
            let (part, name) = (self.part(volume), &volume.name);
            let bytes = point.sizes[usize::from(part.id.0)];
            let is_wanted = named.is_empty() || named.contains(name);
            let obstacle = if !is_wanted {
                "is not named"
            } else if bytes == 0 {
                "did not exist at that point"
            } else if volume.read_only == Some(true) {
                "is read-only in the config"
            } else {
                if bytes < volume.size {
                    eprintln!(
                        "replctl: {name} keeps its size; the part added since becomes zeroes"
                    );
                }
                parts.push(Part {
                    target: Some(point),
                    ..part
                });
                continue;
            };
            if part.former.is_some() {
                bail!(
                    "{name} {obstacle}, but has an unfinished rewind: first run replctl rewind \
                     --finish, or replctl rewind --abandon"
                );
            } else if named.contains(name) {
                bail!("{name} cannot be rewound: it {obstacle}");
            } else if is_wanted {
                eprintln!("replctl: {name} stays as it is, because it {obstacle}");
            }
        }
        if parts.is_empty() {
            bail!("no volume is left to rewind");
        }
        Ok(self.plan(parts, Goal::Record(point.record.seq)))
    }

    /// Plans the rest of the unfinished rewind, from this node's own points.
    pub(super) fn finish(&self) -> Result<Plan, Failure> {
        let (mut parts, points) = (self.locked(), self.points());
        let mut last_goal = Goal::Start;
        for part in parts.iter_mut().filter(|part| part.is_partial()) {
            let Some((_, progress @ Progress::Begun { goal, .. })) = part.former else {
                return Err(self.cannot_finish("the mark that names the rewind's point"));
            };
            let target = progress.target(points, part.id);
            let target = target.ok_or_else(|| self.cannot_finish("the rewind's point"))?;
            (part.target, last_goal) = (Some(*target), goal);
        }
        let mut plan = self.plan(parts, last_goal);
        let mut targets = plan.parts.iter().filter_map(|part| part.target);
        if matches!(last_goal, Goal::Record(seq) if targets.any(|p| p.record.seq != seq)) {
            plan.loss += "; this node lacks the chosen point, and that is its last one before";
        }
        Ok(plan)
    }

    /// Plans the way back to the state before the unfinished rewind.
    pub(super) fn abandon(&self) -> Result<Plan, Failure> {
        let mut parts = self.locked();
        if !parts.iter().any(Part::is_partial) {
            bail!(
                "the rewind has no writes left, so it is too late to abandon it: run replctl \
                 rewind --finish; replctl points lists the mark before it"
            );
        }
        for part in &mut parts {
            part.target = part.start;
        }
        Ok(self.plan(parts, Goal::Start))
    }

    fn part(&self, volume: &VolumeStatus) -> Part {
        // `VolumeStatus::id` does not travel over the admin socket.
        let (id, _) = self.volumes.find(&volume.name).expect("checked by new");
        let lease = self
            .report
            .rewinds()
            .find(|lease| lease.volume == volume.name);
        let progress = |number| trail::progress(self.points(), id, LeaseNumber(number));
        let former = lease.map(|lease| (lease.number, progress(lease.number)));
        Part {
            name: volume.name.clone(),
            id,
            former,
            start: former.and_then(|(_, progress)| progress.start(self.points()).copied()),
            target: None,
        }
    }

    fn locked(&self) -> Vec<Part> {
        let parts = self.report.volumes.iter().map(|volume| self.part(volume));
        parts.filter(|part| part.former.is_some()).collect()
    }

    /// Words the effects of a run.
    fn plan(&self, parts: Vec<Part>, goal: Goal) -> Plan {
        let (mut losses, mut outcome) = (Vec::new(), String::new());
        let effect = |part: &Part| part.target.map(|p| p.record).ok_or(part.is_partial());
        for group in parts.chunk_by(|a, b| effect(a) == effect(b)) {
            let names = Vec::from_iter(group.iter().map(|part| part.name.as_str())).join(", ");
            if let (Some(point), Ok(catalogue)) = (&group[0].target, &self.catalogue) {
                let point_text = self.clock.describe(catalogue, point);
                losses.push(format!(
                    "all changes to {names} since {point_text} are lost on every node"
                ));
                let label = self.clock.label(catalogue, point);
                outcome += &match goal {
                    Goal::Record(_) => format!("rewound {names} to {label}\n"),
                    Goal::Start => {
                        format!("abandoned the rewind, and restored {names} to {label}\n")
                    }
                };
            } else if group[0].is_partial() {
                losses.push(format!(
                    "{names} may stay half rewound, with damaged file systems, because this node \
                     lacks the mark from before the rewind"
                ));
                outcome +=
                    &format!("unlocked {names}, possibly half rewound: run fsck before use\n");
            } else {
                outcome += &format!("unlocked {names}; no writes were left\n");
            }
        }
        Plan {
            parts,
            goal,
            loss: losses.join("; "),
            outcome,
        }
    }

    fn choose(&self, when: &When) -> Result<Point, Failure> {
        let catalogue = self
            .catalogue
            .as_ref()
            .map_err(|why| NoPoint::Missing(why.line()));
        let (mut text, earlier) = match catalogue.and_then(|found| when.choose(found, &self.clock))
        {
            Ok(chosen) => {
                self.require_closest(&chosen)?;
                match chosen.gap {
                    None => return Ok(chosen.point),
                    Some(gap) => (gap, Some(chosen.point)),
                }
            }
            Err(NoPoint::Missing(why)) => (why, None),
            Err(unclear) => return Err(unclear.into()),
        };
        let holders = others::holders(
            self.site.config,
            self.site.node,
            &select::wanted(when, &self.clock),
        );
        if let Some(holder) = holders.first() {
            text += &format!(
                ". {holder} has the point: {}, and rewind there",
                self.promotion(holder)
            );
        }
        // A gap can span days, so a script must not pass it unasked.
        if let Some(point) = earlier {
            text += &format!(
                ". For the last point before the gap, use --to {}",
                point.record
            );
        }
        Err(Failure::Failed(text))
    }

    /// Fails if a rewind on another node would lose clearly less.
    fn require_closest(&self, chosen: &Chosen) -> Result<(), Failure> {
        let closer =
            select::closer_elsewhere(self.site.config, self.site.node, chosen, &self.clock, false);
        closer.map_or(Ok(()), |(holder, text)| {
            Err(failed!(
                "{text}: {}, and rewind there. For this node's older point, use --to {}",
                self.promotion(&holder),
                chosen.point.record
            ))
        })
    }

    /// Says how to make `node` the Primary.
    fn promotion(&self, node: &str) -> String {
        if self.site.config.failover.is_some()
            || repl_cluster::node::pacemaker::manages(self.site.node)
        {
            format!("run replctl move {node}")
        } else {
            format!("run replctl demote here and replctl promote on {node}")
        }
    }

    fn cannot_finish(&self, missing: &str) -> Failure {
        let here = &self.site.node.name;
        failed!(
            "{here} has neither the rewind's file nor {missing}. replctl status --all shows \
             whether another node can finish it. To go on here, run replctl rewind --to with a \
             point from replctl points, or replctl rewind --abandon"
        )
    }
}
