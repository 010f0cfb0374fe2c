//! The operator, who believes every verdict and knows no remedy.
//!
//! The operator reads the causes from the top, and runs their commands. Where a step is work by
//! hand, or a command has not helped, the operator finds and repairs a fault of that node. A
//! command that can lose data is the last resort.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use integration::{BOUND, Rng};

use crate::faults::Fault;
use crate::plan::{Kind, Node, Plan, Step, pick};
use crate::site::{LEASE_MS, NO_SSH, Site};
use crate::verdict::{self, Advice, Cause, Health, NOTICE, PAUSE, Verdict};
use crate::{Outcome, alerts, guards, memberships, mounts, outputs, trace, wait_for};

/// How long a verdict has to stand before the operator acts on it.
const STEADY: Duration = Duration::from_millis(LEASE_MS);
/// How long the operator lets the cluster heal by itself before a command that can lose data.
const HESITATION: Duration = Duration::from_millis(2 * LEASE_MS);
/// Advice that needs more commands than this goes in circles.
const COMMANDS_MAX: usize = 30;
/// How often a command may be run between two repairs.
const REPEATS_MAX: usize = 2;

/// Brings the cluster into the plan's state, and tests the verdicts from there to `ok`.
pub(crate) fn run(site: &mut Site, plan: &Plan) -> Outcome {
    let mut rng = Rng::from_numbers(&[plan.seed, 1]);
    site.install(plan.primary)?;
    verdict::await_health(site, Health::Ok)?;
    if plan.has_mount() {
        mounts::set_up(site, plan.primary)?;
    }
    let last_loss = plan
        .steps
        .iter()
        .rfind(|s| matches!(s, Step::LoseNetwork(..)));
    for step in &plan.steps {
        site.perform(*step)?;
        if Some(step) == last_loss {
            guards::check_networks(site, plan.primary)?;
        }
        // Some faults follow each other at once, and others after the cluster has reacted.
        std::thread::sleep(Duration::from_millis(LEASE_MS) * pick(&mut rng, &[0, 1, 3]));
    }
    let mut operator = Operator {
        site,
        console: pick(&mut rng, plan.layout.with_repld()),
        is_impatient: rng.in_eight(3) && !plan.has_mount() || plan.has_memberships(),
        rng,
        faults_noticed: Instant::now() + NOTICE,
        last: None,
        tried: Vec::new(),
        commands: 0,
    };
    operator.ask_everywhere(plan)?;
    if plan.is_revived() {
        operator.revive()?;
    }
    let healthy = operator.heal()?;
    if plan.has_mount() {
        mounts::expect_working(operator.site, healthy.serves)?;
    }
    outputs::compare(operator.site, operator.console)?;
    alerts::expect_ended(operator.site, &plan.steps)?;
    operator.site.await_writes("although the verdict is ok")?;
    if !operator.take_a_node_away(&healthy)? && plan.layout.kind != Kind::TwoAlone {
        return Err(format!("no node may go, although: {}", healthy.text));
    }
    operator.site.ledger.check()
}

struct Operator<'a> {
    site: &'a mut Site,
    rng: Rng,
    /// The host on which the operator reads the verdict, while it is on.
    console: Node,
    /// Whether the operator gives up hosts that are off, instead of starting them.
    is_impatient: bool,
    /// From this time on, a verdict has to know of all faults.
    faults_noticed: Instant,
    /// The latest verdict, and since when it stands.
    last: Option<(Verdict, Instant)>,
    /// The commands since the last repair, each with the verdict that advised it.
    tried: Vec<(Advice, Verdict)>,
    commands: usize,
}

impl Operator<'_> {
    /// Checks the alerts and the guards of all hosts. In every third state, a host stops despite a
    /// refusal, and the writes must then stop too.
    fn ask_everywhere(&mut self, plan: &Plan) -> Outcome {
        if self.site.consoles().is_empty() {
            return Ok(());
        }
        let verdict = self.steady_verdict()?;
        alerts::expect_raised(self.site)?;
        outputs::compare(self.site, self.console)?;
        if let Some(host) = guards::check(self.site)?.pop()
            && !plan.is_revived()
            && !plan.has_mount()
            && plan.seed.is_multiple_of(3)
            && guards::has_plain_faults(self.site)
            && self.still_stands(&verdict)?
        {
            trace(format!("refusal: {host} may not go, but loses power"));
            self.site.inject(Fault::Off(host));
            self.faults_noticed = Instant::now() + NOTICE;
            self.await_notice();
            let (ledger, mark) = (&self.site.ledger, self.site.ledger.mark());
            if wait_for(HESITATION, || ledger.unchecked_writer_since(mark).is_some()) {
                return Err(format!(
                    "the service does not need {host}, although: {}",
                    verdict.text
                ));
            }
        }
        Ok(())
    }

    /// Runs the first command of the advice, which must bring the service back without any repair.
    fn revive(&mut self) -> Outcome {
        let verdict = self.steady_verdict()?;
        let first = verdict.advice().find(|step| step.command.is_some());
        let Some(first) = first.filter(|step| self.site.init(step.host).is_on() && !step.can_lose)
        else {
            return Err(format!("the first command is of no use: {}", verdict.text));
        };
        self.obey(first, &verdict)?;
        self.site
            .await_writes(&format!("after the first command of: {}", verdict.text))
            .map(drop)
    }

    /// Follows the advice until every host says `ok`. The first time that a node may go while
    /// something is wrong, it is taken away.
    fn heal(&mut self) -> Outcome<Verdict> {
        // A second fault may need a last resort, whose steps mount nothing.
        let (mut has_predicted, mut last_action) = (self.site.has_mount, Instant::now());
        loop {
            if self.site.consoles().is_empty() {
                self.repair(|_| true);
                continue;
            }
            let verdict = self.steady_verdict()?;
            let is_repaired = self.site.faults.is_empty();
            if verdict.health == Health::Ok && is_repaired {
                match self.dissenter()? {
                    None => return Ok(verdict),
                    Some(host) => self.console = host,
                }
            } else if !has_predicted && self.take_a_node_away(&verdict)? {
                has_predicted = true;
                last_action = Instant::now();
            } else if self.act(&verdict)? {
                last_action = Instant::now();
            }
            if last_action.elapsed() > BOUND {
                return Err(format!(
                    "all faults are repaired and the advice is used up, but {} says: {}",
                    verdict.seen_on, verdict.text
                ));
            }
        }
    }

    /// Returns a host whose verdict is not `ok`.
    fn dissenter(&self) -> Outcome<Option<Node>> {
        for host in self.site.consoles() {
            if verdict::read(self.site, host)?.health != Health::Ok {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    /// Reads the verdict, and traces it if it is new. Returns it and for how long it has stood.
    fn look(&mut self) -> Outcome<(Verdict, Duration)> {
        self.site.ledger.check()?;
        if !self.site.init(self.console).is_on() {
            self.console = pick(&mut self.rng, &self.site.consoles());
        }
        let asked = Instant::now();
        let verdict = verdict::read(self.site, self.console)?;
        let since = match &self.last {
            Some((last, since)) if last.agrees_with(&verdict) => *since,
            _ => {
                let (host, health) = (self.console, verdict.health.as_str());
                trace(format!("{host} says {health}: {}", verdict.text));
                asked
            }
        };
        self.last = Some((verdict.clone(), since));
        Ok((verdict, asked - since))
    }

    /// Returns whether the verdict is still the same. A check that fails on a verdict that has
    /// changed meanwhile shows nothing.
    fn still_stands(&mut self, verdict: &Verdict) -> Outcome<bool> {
        Ok(self.look()?.0.agrees_with(verdict))
    }

    fn await_notice(&self) {
        let left = self
            .faults_noticed
            .saturating_duration_since(Instant::now());
        std::thread::sleep(left);
    }

    /// Waits for a verdict that is not about to change. One that never settles is taken as it is.
    fn steady_verdict(&mut self) -> Outcome<Verdict> {
        self.await_notice();
        let start = Instant::now();
        loop {
            let (verdict, age) = self.look()?;
            if age >= STEADY || start.elapsed() > BOUND / 2 {
                return Ok(verdict);
            }
            std::thread::sleep((STEADY - age).min(2 * PAUSE));
        }
    }

    /// Takes the next step towards `ok`. Returns `false` if there is nothing to do but wait.
    fn act(&mut self, verdict: &Verdict) -> Outcome<bool> {
        let gives_up_hosts = self.is_impatient
            && !self.site.has_forked
            && verdict.health == Health::Down
            && !verdict.silent.is_empty();
        if gives_up_hosts && self.accept_a_loss(verdict)? {
            return Ok(true);
        }
        for cause in &verdict.causes {
            if self.follow(cause, verdict)? || self.repair_for(cause) {
                return Ok(true);
            }
        }
        if self.repair(|fault| !matches!(fault, Fault::KeptOff(_))) {
            return Ok(true);
        }
        let age = self.last.as_ref().map(|(_, since)| since.elapsed());
        if age >= Some(HESITATION) && self.accept_a_loss(verdict)? {
            return Ok(true);
        }
        if age >= Some(2 * NOTICE) && self.repair(|_| true) {
            return Ok(true);
        }
        std::thread::sleep(PAUSE);
        Ok(false)
    }

    /// Runs the commands of a cause that lose nothing, up to a step that needs a repair first.
    /// Returns whether it ran any.
    fn follow(&mut self, cause: &Cause, verdict: &Verdict) -> Outcome<bool> {
        let mut has_run = false;
        for advice in cause.advice.iter().take_while(|advice| !advice.can_lose) {
            let needs_repair = match advice.command {
                Some(_) => !self.site.init(advice.host).is_on(),
                None => self.site.faults.iter().any(|f| is_behind(f, cause)),
            };
            if needs_repair {
                break;
            }
            if self.is_worth_trying(advice, verdict) {
                has_run = true;
                if !self.obey(advice, verdict)? {
                    break;
                }
            }
        }
        Ok(has_run)
    }

    fn is_worth_trying(&self, advice: &Advice, verdict: &Verdict) -> bool {
        let tries = || self.tried.iter().filter(|(tried, _)| tried == advice);
        advice.command.is_some()
            && self.site.init(advice.host).is_on()
            && tries().count() < REPEATS_MAX
            && tries().all(|(_, then)| !then.agrees_with(verdict))
    }

    /// Runs the first command that can lose data. Returns whether there was one.
    fn accept_a_loss(&mut self, verdict: &Verdict) -> Outcome<bool> {
        // Going on without other nodes takes the operator's word that they are off.
        let is_off = |node: &Node| self.site.init(node).is_off();
        let is_true = verdict.serves.is_some() || verdict.silent.iter().all(is_off);
        let is_for_dead_node = |advice: &Advice| verdict.silent.contains(&advice.host);
        let is_kept_off = |node| self.site.faults.contains(&Fault::KeptOff(node));
        let causes = verdict.causes.iter();
        let causes = causes.filter(|cause| !cause.node.is_some_and(is_kept_off));
        let risky = causes
            .flat_map(|cause| &cause.advice)
            .filter(|a| a.can_lose);
        let mut risky = risky.filter(|advice| is_true || is_for_dead_node(advice));
        let Some(advice) = risky.find(|advice| self.is_worth_trying(advice, verdict)) else {
            return Ok(false);
        };
        memberships::expect_no_milder_remedy(self.site, verdict)?;
        // Discarding the data of another node, or of one that does not run, loses no write yet.
        let decides = !is_for_dead_node(advice);
        if decides && verdict.serves.is_none_or(|host| host == advice.host) {
            self.site.ledger.give_up();
        }
        if decides && verdict.serves.is_none() {
            self.site.has_forked = true;
            let faults = self.site.faults.iter_mut();
            for fault in faults.filter(|f| matches!(f, Fault::Off(_))).skip(1) {
                if let Fault::Off(node) = *fault {
                    *fault = Fault::KeptOff(node);
                }
            }
        }
        self.obey(advice, verdict)?;
        Ok(true)
    }

    /// Runs a printed command, which must be accepted. Returns `false` if a machine needs a repair
    /// first.
    fn obey(&mut self, advice: &Advice, verdict: &Verdict) -> Outcome<bool> {
        let (host, command) = (advice.host, advice.command.as_ref().expect("a command"));
        self.commands += 1;
        if self.commands > COMMANDS_MAX {
            return Err(format!("the advice goes in circles: {}", verdict.text));
        }
        if !self.tried.iter().any(|(_, then)| then.agrees_with(verdict)) {
            self.check_screen(verdict)?;
        }
        self.tried.push((advice.clone(), verdict.clone()));
        let done = self.site.type_in(host, command);
        self.last = None;
        // Only a node's own host can tell why it does not start, and there only a write would show
        // a broken disk.
        let has_hidden_fault = verdict.silent.contains(&host)
            && (host != verdict.seen_on || self.site.faults.contains(&Fault::BadDisk(host)));
        match done.code {
            0 => Ok(true),
            NO_SSH => Ok(false),
            _ if has_hidden_fault => {
                if self.site.consoles().contains(&host) {
                    self.console = host;
                }
                Ok(false)
            }
            code => Err(format!(
                "{} advises `{command}` on {host}, which exits {code}: {}",
                verdict.seen_on,
                done.message()
            )),
        }
    }

    /// Checks that the default screen fits a terminal, and has the commands that are next. With
    /// `--verbose`, each command has a line of its own. One that can lose data must lack its answer.
    fn check_screen(&mut self, verdict: &Verdict) -> Outcome {
        let mut complaint = String::new();
        let harmless = |cause: &&Cause| cause.advice.first().is_some_and(|step| !step.can_lose);
        let next = verdict
            .causes
            .iter()
            .find(|cause| !cause.advice.is_empty())
            .filter(harmless);
        let next = next
            .iter()
            .flat_map(|cause| &cause.advice)
            .take_while(|step| !step.can_lose);
        let expected = [
            ("", Vec::from_iter(next)),
            ("--verbose", Vec::from_iter(verdict.advice())),
        ];
        // The screen is another query, which can catch a passing state.
        for _ in 0..3 {
            let lacking = expected.iter().find_map(|(options, steps)| {
                let screen = verdict::screen(self.site.machine(verdict.seen_on), options);
                screen_fault(&screen, options.is_empty(), steps)
                    .map(|why| format!("{why}:\n{screen}"))
            });
            match lacking {
                Some(why) if self.still_stands(verdict)? => complaint = why,
                _ => return Ok(()),
            }
        }
        Err(complaint)
    }

    fn repair_for(&mut self, cause: &Cause) -> bool {
        self.repair(|fault| is_behind(fault, cause) && !matches!(fault, Fault::KeptOff(_)))
    }

    /// Repairs the oldest of the selected faults. Returns whether there was one.
    fn repair(&mut self, which: impl Fn(&Fault) -> bool) -> bool {
        let Some(fault) = self.site.faults.iter().find(|f| which(f)).cloned() else {
            return false;
        };
        self.site.repair(&fault);
        self.tried.clear();
        self.last = None;
        true
    }

    /// Tests the prediction that the service goes on without a node. Returns `false` if there is no
    /// such prediction, or no service.
    fn take_a_node_away(&mut self, verdict: &Verdict) -> Outcome<bool> {
        let may_stop = self.may_stop(verdict)?;
        let may_go = |node: &Node| {
            let may_fail = verdict.may_fail > 0 && verdict.serves != Some(node);
            self.site.init(node).is_on() && (may_fail || may_stop.contains(node))
        };
        let mut nodes = Vec::from_iter(self.site.layout.nodes().iter().copied().filter(may_go));
        if nodes.is_empty() {
            return Ok(false);
        }
        let (ledger, mark) = (self.site.ledger.clone(), self.site.ledger.mark());
        let patience = if verdict.health == Health::Ok {
            BOUND
        } else {
            STEADY
        };
        wait_for(patience, || ledger.unchecked_writer_since(mark).is_some());
        let Some(active) = ledger.unchecked_writer_since(mark) else {
            trace("no prediction is tested: the service does not write");
            return Ok(false);
        };
        // Taking over is the boldest prediction, and a node that is away already the emptiest.
        let is_whole = verdict.health == Health::Ok && self.site.faults.is_empty();
        if nodes.contains(&active) && (!is_whole || self.rng.in_eight(4)) {
            nodes = vec![active];
        } else if nodes.iter().any(|node| !verdict.silent.contains(node)) {
            nodes.retain(|node| !verdict.silent.contains(node));
        }
        let node = pick(&mut self.rng, &nodes);
        let hosts = self.site.layout.hosts().iter();
        let moves =
            BTreeMap::from_iter(hosts.map(|host| (*host, alerts::count(self.site, host, "moved"))));
        if may_stop.contains(&node) && self.rng.in_eight(4) {
            trace(format!("prediction: {node} may go, so it is shut down"));
            self.site.shut_down(node);
        } else {
            trace(format!("prediction: {node} may go, so it loses power"));
            self.site.inject(Fault::Off(node));
        }
        self.faults_noticed = Instant::now() + NOTICE;
        self.tried.clear();
        self.last = None;
        let when = format!(
            "without {node}, after {} said: {}",
            verdict.seen_on, verdict.text
        );
        if node == active && !self.site.has_failover {
            self.fail_over_by_hand()?;
        }
        // The service has to outlast the old lease, and the end of the node's connections.
        self.await_notice();
        let heir = self.site.await_writes(&when)?;
        if node == active && is_whole && self.site.has_failover {
            alerts::expect_outage(self.site, heir, "moved", moves[heir])?;
        }
        Ok(true)
    }

    /// Follows the advice, without any repair or loss, until a host acknowledges writes.
    fn fail_over_by_hand(&mut self) -> Outcome {
        let (start, mark) = (Instant::now(), self.site.ledger.mark());
        while self.site.ledger.writer_since(mark).is_none() && start.elapsed() < BOUND {
            let verdict = self.steady_verdict()?;
            let mut has_run = false;
            for cause in &verdict.causes {
                has_run = has_run || self.follow(cause, &verdict)?;
            }
            wait_for(PAUSE, || self.site.ledger.writer_since(mark).is_some());
        }
        Ok(())
    }

    /// Returns the nodes that the verdict or `can-stop` on the same host lets stop. Both must be
    /// one judgement, but the verdict need not list a node that does not answer.
    fn may_stop(&mut self, verdict: &Verdict) -> Outcome<Vec<Node>> {
        let (host, mut nodes) = (verdict.seen_on, verdict.may_stop.clone());
        let mut complaint = String::new();
        for _ in 0..3 {
            let done = self.site.machine(host).run("replctl can-stop");
            if (done.code == 0) == nodes.contains(&host) {
                return Ok(nodes);
            }
            if !self.still_stands(verdict)? {
                return Ok(Vec::new());
            }
            if done.code == 0 && verdict.silent.contains(&host) {
                nodes.push(host);
                return Ok(nodes);
            }
            let (code, said, text) = (done.code, done.message(), &verdict.text);
            complaint = format!("can-stop on {host} exits {code} ({said}), but: {text}");
        }
        Err(complaint)
    }
}

/// Returns whether an operator who looks into `cause` finds `fault`.
fn is_behind(fault: &Fault, cause: &Cause) -> bool {
    let hosts = cause
        .advice
        .iter()
        .filter(|advice| advice.command.is_none());
    let mut nodes = hosts.map(|advice| advice.host).chain(cause.node);
    nodes.any(|node| fault.concerns(node))
}

fn without_answers(line: &str) -> String {
    let commands = line
        .split(" && ")
        .filter_map(|part| part.split(" | ").last());
    Vec::from_iter(commands).join(" && ").replace(" --yes", "")
}

/// Returns why a screen is too large, or lacks the command of a step.
fn screen_fault(screen: &str, is_default: bool, steps: &[&Advice]) -> Option<String> {
    let colours = |line: &str| line.matches("\x1b[0m").count() * "\x1b[31m\x1b[0m".len();
    let height = |line: &str| (line.len() - colours(line)).div_ceil(100).max(1);
    if is_default && screen.lines().map(height).sum::<usize>() > 24 {
        return Some("the screen does not fit 24 lines of 100 columns".to_owned());
    }
    let mut commands = steps.iter().filter_map(|step| {
        let line = step.command.as_deref()?;
        Some(match step.can_lose {
            true => without_answers(line),
            false => line.to_owned(),
        })
    });
    let lacking = commands.find(|command| screen.lines().all(|line| line.trim() != command))?;
    Some(format!("`{lacking}` has no line of its own in"))
}
