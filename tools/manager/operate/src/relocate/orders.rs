//! `replctl maintenance` and `replctl service`: give an order to all data nodes, and wait for its
//! effect. One node with the order is enough for it to spread, so an interruption does no harm.

use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use repl_base::Failure;
use repl_base::nodes::events::keep_command;
use repl_base::ui::help::seconds;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::admin::placement::{Orders, Storage, Switch};
use repl_cluster::manager::admin::service::{Phase, ServiceReport, ServiceRequest};

use super::nodes::{Answers, NodeAnswer, Nodes};
use super::{POLL, Wait, awaits_rewind, checks, first_answers};

/// How long a node's disk may take to store the order.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub struct OrderArgs<A: ValueEnum + Send + Sync + 'static> {
    /// The order for all hosts
    #[arg(value_enum)]
    order: A,
    /// How long to wait for its effect
    #[arg(long, value_name = "SECS", default_value_t = super::TIMEOUT_SECS,
          value_parser = seconds(0))]
    timeout: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnOff {
    /// Pause automatic failover
    On,
    /// Resume it
    Off,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ServiceOrder {
    /// Stop the service, and keep it stopped
    Stop,
    /// Let it run again
    Start,
    /// Accept the loss of the ports, trunks and modules that status reports
    Accept,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopStart {
    Stop,
    Start,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Maintenance(OnOff),
    Service(StopStart),
}

impl Order {
    /// Whether the order restricts `auto-failover`, instead of lifting a restriction.
    fn restricts(self) -> bool {
        matches!(
            self,
            Self::Maintenance(OnOff::On) | Self::Service(StopStart::Stop)
        )
    }

    fn switch(self, orders: &mut Orders) -> &mut Switch {
        match self {
            Self::Maintenance(_) => &mut orders.maintenance,
            Self::Service(_) => &mut orders.stopped,
        }
    }
}

/// The state of an order that was given.
#[derive(Debug)]
enum Progress {
    Awaits(String),
    Done(String),
}

pub fn maintenance(config: &Config, here: &Node, args: &OrderArgs<OnOff>) -> Result<(), Failure> {
    let order = Order::Maintenance(args.order);
    let effect = run(&Nodes { config, here }, order, args.timeout);
    report(here, "maintenance", &args.order, effect)
}

/// Records an order in this node's history, and prints its effect.
fn report(
    here: &Node,
    verb: &str,
    order: &impl ValueEnum,
    effect: Result<String, Failure>,
) -> Result<(), Failure> {
    let word = order.to_possible_value().unwrap_or_default();
    keep_command(here, &format!("{verb} {}", word.get_name()), &effect);
    effect.map(|effect| eprintln!("replctl: {effect}"))
}

pub fn service(
    config: &Config,
    here: &Node,
    args: &OrderArgs<ServiceOrder>,
) -> Result<(), Failure> {
    let effect = match args.order {
        ServiceOrder::Stop => switch_service(config, here, StopStart::Stop, args.timeout),
        ServiceOrder::Start => switch_service(config, here, StopStart::Start, args.timeout),
        ServiceOrder::Accept => super::offer::accept(&Nodes { config, here }),
    };
    report(here, "service", &args.order, effect)
}

/// Stops or starts the service, waits for the effect, and describes it.
pub fn switch_service(
    config: &Config,
    here: &Node,
    action: StopStart,
    timeout_s: u64,
) -> Result<String, Failure> {
    if action == StopStart::Start && awaits_rewind(config, here) {
        let text = "the service cannot start during a rewind: replctl status shows how to finish \
                    or abandon that";
        return Err(Failure::Failed(text.to_owned()));
    }
    run(&Nodes { config, here }, Order::Service(action), timeout_s)
}

/// Stops the service with the order `own`, which the caller has recorded for [`lift_stop`].
pub fn give_stop(
    config: &Config,
    here: &Node,
    own: Switch,
    timeout_s: u64,
) -> Result<String, Failure> {
    let order = Order::Service(StopStart::Stop);
    give(
        &Nodes { config, here },
        order,
        |found| found.max(own),
        timeout_s,
    )
}

/// Takes back the stop `own`, and describes the effect. Each later order wins, even one that this
/// host does not have yet. A service that fails to start is no error, because no retry would help.
pub fn lift_stop(
    config: &Config,
    here: &Node,
    own: Switch,
    timeout_s: u64,
) -> Result<String, Failure> {
    let (order, lifted) = (Order::Service(StopStart::Start), own.set(false, 0));
    let given = give(
        &Nodes { config, here },
        order,
        |found| found.max(lifted),
        timeout_s,
    );
    given.or_else(|why| match stored(here) {
        Some(orders) if orders.stopped != own => Ok(why.line()),
        _ => Err(why),
    })
}

/// Returns this node's copy of the orders, if its `repld` answers.
pub fn stored(here: &Node) -> Option<Orders> {
    repl_base::nodes::queries::service_view(here)?.orders
}

fn run(nodes: &Nodes<'_>, order: Order, timeout_s: u64) -> Result<String, Failure> {
    let newest = |found: Switch| {
        let unix = UNIX_EPOCH.elapsed().unwrap_or_default();
        found.set(
            order.restricts(),
            u64::try_from(unix.as_millis()).unwrap_or(0),
        )
    };
    give(nodes, order, newest, timeout_s)
}

/// Gives an order. `set` gets the present state of its switch, and returns the new one.
fn give(
    nodes: &Nodes<'_>,
    order: Order,
    set: impl FnOnce(Switch) -> Switch,
    timeout_s: u64,
) -> Result<String, Failure> {
    let mut wait = Wait::new(timeout_s);
    if nodes.here.role == NodeRole::Witness {
        let here = &nodes.here.name;
        return Err(Failure::Usage(format!(
            "{here} is a witness and has no control over the service; run this on a data node"
        )));
    }
    let before = first_answers(nodes);
    check_manager(nodes, &before, order)?;
    check_nodes(&before)?;
    let mut orders = before.orders();
    let switch = order.switch(&mut orders);
    *switch = set(*switch);
    let mut answers = spread(nodes, &before, orders)?;
    loop {
        match progress(nodes.config, order, orders, (&before, &answers))? {
            Progress::Done(text) => return Ok(text),
            Progress::Awaits(step) => wait.pause(step).map_err(|late| {
                Failure::Failed(format!(
                    "{late}; the order stays in force; run replctl status --all"
                ))
            })?,
        }
        answers = nodes.ask();
    }
}

/// Refuses unless `auto-failover` manages the service.
fn check_manager(nodes: &Nodes<'_>, answers: &Answers, order: Order) -> Result<(), Failure> {
    let text = if checks::has_pacemaker(nodes.here, answers) {
        let command = match order {
            Order::Maintenance(OnOff::On) => "crm_attribute --name maintenance-mode --update true",
            Order::Maintenance(OnOff::Off) => "crm_attribute --name maintenance-mode --delete",
            Order::Service(StopStart::Stop) => {
                "crm resource stop GROUP, or pcs resource disable GROUP"
            }
            Order::Service(StopStart::Start) => {
                "crm resource start GROUP, or pcs resource enable GROUP"
            }
        };
        format!("Pacemaker manages {}: run {command}", nodes.config.resource)
    } else if nodes.config.failover.is_none() {
        "the config has neither [service] nor [failover], so this host starts or moves no service; \
         stop and start yours by hand"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::Failed(text))
}

/// Refuses if no node answers.
fn check_nodes(answers: &Answers) -> Result<(), Failure> {
    let mut silences = answers
        .0
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().err());
    match silences.next() {
        Some(why) if answers.answering().next().is_none() => {
            let text = format!("nothing was changed, because no data node answers: {why}");
            Err(AdminError::new(ExitCode::Unreachable, text).into())
        }
        _ => Ok(()),
    }
}

/// Sends the orders until each node that answers has stored them, and warns of the other nodes.
fn spread(nodes: &Nodes<'_>, before: &Answers, orders: Orders) -> Result<Answers, Failure> {
    let deadline = Instant::now() + STORE_TIMEOUT;
    let send = |answers: &Answers| {
        let pending = answers
            .answering()
            .filter(|n| storage(n, orders) == Storage::Pending);
        let pending = Vec::from_iter(pending);
        for node in &pending {
            // The next answers show whether the request has arrived.
            let _ = nodes.send(node.name(), ServiceRequest::Order(orders));
        }
        !pending.is_empty()
    };
    send(before);
    let answers = loop {
        std::thread::sleep(POLL);
        let answers = nodes.ask();
        if !send(&answers) || Instant::now() >= deadline {
            break answers;
        }
    };
    if !answers.orders().includes(orders) {
        let text = "no data node has confirmed the order; run replctl status --all, and try again";
        return Err(Failure::Failed(text.to_owned()));
    }
    for (name, answer) in &answers.0 {
        let problem = match answer.as_ref().map(|node| storage(node, orders)) {
            Ok(Storage::Durable) => continue,
            Ok(Storage::Pending) => "has not stored the order yet; check its disk".to_owned(),
            Ok(Storage::Failed(why)) => format!("loses the order at a reboot: {why}"),
            Err(_) => "does not answer; it gets the order when it connects to a host that has it"
                .to_owned(),
        };
        eprintln!("replctl: warning: {name} {problem}");
    }
    Ok(answers)
}

/// Returns how far a node has stored `orders`.
fn storage(node: &NodeAnswer, orders: Orders) -> Storage {
    match node.orders().includes(orders) {
        true => node.service.storage.clone(),
        false => Storage::Pending,
    }
}

/// Judges the effect of `order`, which was sent as `sent`, from the answers before and after.
fn progress(
    config: &Config,
    order: Order,
    sent: Orders,
    (before, answers): (&Answers, &Answers),
) -> Result<Progress, Failure> {
    let mut current = answers.orders().merged(sent);
    if order.switch(&mut current).is_on != order.restricts() {
        let text = "a later command has reversed this order; run replctl status --all";
        return Err(Failure::Failed(text.to_owned()));
    }
    let lags = |node: &&NodeAnswer| {
        node.report()
            .is_some_and(|report| !report.orders.includes(sent))
    };
    if let Some(node) = answers.answering().find(lags) {
        return Ok(Progress::Awaits(format!(
            "auto-failover on {}",
            node.name()
        )));
    }
    let done = |text: &str| Ok(Progress::Done(text.to_owned()));
    match order {
        Order::Maintenance(OnOff::On) => done(
            "maintenance is on: the service is not restarted, and no host takes over, until you \
             run replctl maintenance off",
        ),
        Order::Maintenance(OnOff::Off) if current.stopped.is_on => done(
            "maintenance is off; the service stays stopped until you run replctl service start",
        ),
        Order::Maintenance(OnOff::Off) => done("maintenance is off"),
        Order::Service(action) => {
            if let Some(primary) = answers.primary() {
                checks::runs_auto_failover(config, primary).map_err(without_effect)?;
            }
            match action {
                StopStart::Stop => Ok(stop_progress(answers)),
                StopStart::Start => start_progress(before, answers),
            }
        }
    }
}

fn without_effect(why: impl std::fmt::Display) -> Failure {
    Failure::Failed(format!("the order is in force, but {why}"))
}

fn stop_progress(answers: &Answers) -> Progress {
    let is_active = |node: &&NodeAnswer| node.report().is_some_and(|r| r.phase != Phase::Stopped);
    let is_silent = |name: &&str| answers.answering().all(|node| node.name() != *name);
    let mut primaries = answers
        .answering()
        .filter_map(|n| n.status.primary.as_deref());
    let has_majority = answers
        .answering()
        .any(|node| node.status.quorum == Some(true));
    // Without a majority here, the service may run on any host that does not answer.
    let mut names = answers.0.iter().map(|(name, _)| name.as_str());
    let unknown = primaries
        .find(is_silent)
        .or(names.find(is_silent).filter(|_| !has_majority));
    if let Some(node) = answers.answering().find(is_active) {
        Progress::Awaits(format!("{} to stop the service", node.name()))
    } else if let Some(name) = unknown {
        Progress::Awaits(format!(
            "an answer from {name}, where the service may still run"
        ))
    } else {
        Progress::Done("the service is stopped until you run replctl service start".to_owned())
    }
}

fn start_progress(before: &Answers, answers: &Answers) -> Result<Progress, Failure> {
    for node in before.answering() {
        let (name, failures) = (node.name(), node.report().map_or(0, |r| r.failures));
        if let Some(how) = answers.new_failure(name, failures) {
            return Err(Failure::Failed(format!(
                "the service failed on {name} ({how}); run replctl status --all"
            )));
        }
    }
    match answers.primary() {
        Some(node) if node.report().is_some_and(ServiceReport::works) => Ok(Progress::Done(
            format!("the service runs on {}", node.name()),
        )),
        Some(node)
            if answers.orders().maintenance.is_on
                && node.report().is_some_and(|r| r.phase == Phase::Running) =>
        {
            Err(without_effect(
                "the service does not answer, and is not restarted in maintenance; run replctl service \
             stop, and then replctl service start",
            ))
        }
        Some(node) => Ok(Progress::Awaits(format!(
            "the service to start on {}",
            node.name()
        ))),
        None if answers.orders().maintenance.is_on => Err(without_effect(
            "no node is Primary, and none is promoted in maintenance; run replctl maintenance off",
        )),
        None => Ok(Progress::Awaits(
            "a node to become Primary (replctl status --all names what is missing)".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Role;
    use repl_cluster::manager::admin::service::ServiceView;

    use super::*;

    const STOP: Order = Order::Service(StopStart::Stop);
    const START: Order = Order::Service(StopStart::Start);
    type Change = fn(&mut Answers);

    /// Returns the Primary `pbx-a` and two Secondaries that follow `order`. The service is stopped.
    fn following(order: Order, change: Change) -> Answers {
        let mut orders = Orders::default();
        *order.switch(&mut orders) = Switch::default().set(order.restricts(), 5);
        let roles = [Role::Primary, Role::Secondary, Role::Secondary];
        let mut answers =
            crate::relocate::tests::answers(roles.map(|r| Some((r, 3))), Phase::Stopped);
        for node in 0..3 {
            view(&mut answers, node).orders = Some(orders);
            report(&mut answers, node).orders = orders;
        }
        change(&mut answers);
        answers
    }

    fn view(answers: &mut Answers, node: usize) -> &mut ServiceView {
        &mut answers.0[node].1.as_mut().unwrap().service
    }

    fn report(answers: &mut Answers, node: usize) -> &mut ServiceReport {
        view(answers, node).report.as_mut().unwrap()
    }

    #[test]
    fn a_command_succeeds_only_when_its_effect_is_seen() {
        let cases: [(Order, Change, &str); 9] = [
            (STOP, |_| (), "Done"),
            (
                STOP,
                |s| report(s, 2).orders = Orders::default(),
                "Awaits(\"auto-failover on pbx-c",
            ),
            (
                STOP,
                |s| report(s, 1).phase = Phase::Stopping,
                "Awaits(\"pbx-b to stop",
            ),
            (
                STOP,
                |s| s.0[0].1 = Err(String::from("no answer").into()),
                "Awaits(\"an answer from pbx-a",
            ),
            (STOP, |s| view(s, 0).report = None, "not running on pbx-a"),
            (START, |s| *s = following(STOP, |_| ()), "reversed"),
            (START, |_| (), "Awaits(\"the service to start"),
            (START, |s| report(s, 0).failures += 1, "failed on pbx-a"),
            (START, |s| report(s, 0).phase = Phase::Running, "Done"),
        ];
        let site = repl_testing::Site::new("abc");
        for (order, change, words) in cases {
            let (before, after) = (following(order, |_| ()), following(order, change));
            let found = progress(&site.config, order, before.orders(), (&before, &after));
            assert!(format!("{found:?}").contains(words), "{words}: {found:?}");
        }
    }
}
