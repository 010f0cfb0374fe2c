//! Gives the main loop one interface to the drivers of all kinds of service.

use std::io;
use std::process::Command;
use std::time::Duration;

use repl_base::system::step;
use repl_cluster::config::{Config, Failover, Node};
use repl_cluster::manager::admin::offer::Task;
use repl_cluster::manager::admin::placement::Attachments;
use repl_cluster::manager::admin::service::ServiceReport;
use repl_service::Clock;
use supervisor::{Action, End, Exposure, Moment, ObservedService, Run};

use super::declared::DeclaredService;
use super::service::{Passed, Service};

/// The service that `auto-failover` runs.
pub(super) struct Managed {
    kind: Kind,
    node: Node,
    /// Why the last start could not begin, until that is observed.
    refusal: Option<String>,
}

enum Kind {
    /// The `unit` or `command` of `[failover]`.
    Scripted(Box<Service>),
    /// The service of `[service]`.
    Declared(Box<DeclaredService>),
}

impl Managed {
    /// `passed` is the state from the program that this one has replaced.
    pub(super) fn new(
        config: &Config,
        node: &Node,
        failover: &Failover,
        passed: Option<Passed>,
    ) -> Result<Self, String> {
        let with = |kind| Self {
            kind,
            node: node.clone(),
            refusal: None,
        };
        if let Some(declared) = &config.service {
            let kind = Kind::Declared(DeclaredService::new(config, node, declared)?.into());
            return Ok(with(kind));
        }
        let environment = [
            ("REPLICATOR_RESOURCE", config.resource.clone()),
            ("REPLICATOR_NODE", node.name.clone()),
            ("REPLICATOR_CONFIG", config.file.display().to_string()),
            (
                "REPLICATOR_NBD_SOCKET",
                node.nbd_socket().display().to_string(),
            ),
            ("REPLICATOR_RUN_DIR", node.run_dir.display().to_string()),
        ];
        let service = match passed {
            Some(passed) => Service::resume(passed, &failover.service, &environment)
                .map_err(|error| format!("cannot resume the service: {error}"))?,
            None => Service::new(&failover.service, &environment),
        };
        Ok(with(Kind::Scripted(service.into())))
    }

    pub(super) fn observe(&mut self) -> ObservedService {
        let mut view = match &mut self.kind {
            Kind::Scripted(service) => observe_scripted(service),
            Kind::Declared(service) => service.observe(),
        };
        view.end = view.end.or(self.refusal.take().map(|how| End {
            how,
            had_started: false,
        }));
        view
    }

    /// Returns the time at which the service needs the main loop without an event.
    pub(super) fn deadline(&self) -> Option<Moment> {
        match &self.kind {
            Kind::Scripted(service) => service.deadline(Moment::now()),
            Kind::Declared(_) => None,
        }
    }

    pub(super) fn act(&mut self, action: Action) {
        if matches!(
            (&self.kind, &action),
            (Kind::Scripted(_), Action::Stop { .. })
        ) {
            let node = self.node.clone();
            if let Err(why) = step::spawn("thaw", move || thaw(&node)) {
                repl_service::warn(&why);
            }
        }
        let result = match &mut self.kind {
            Kind::Scripted(service) => act_scripted(service, &action),
            Kind::Declared(service) => service.act(action),
        };
        if let Err(why) = result {
            self.refusal = Some(why);
        }
    }

    pub(super) fn count_calls(&self, is_awaited: bool) {
        match &self.kind {
            Kind::Declared(service) => service.count_calls(is_awaited),
            Kind::Scripted(_) => unreachable!("only a [service] counts its calls"),
        }
    }

    pub(super) fn expose(&mut self, exposure: Exposure, lease: Duration) {
        if let Kind::Declared(service) = &mut self.kind {
            service.expose(exposure, lease);
        }
    }

    /// Passes on the reports of the other hosts, and a command's task.
    pub(super) fn follow(&self, answers: &super::peers::Answers, task: Option<Task>) {
        if let Kind::Declared(service) = &self.kind {
            service.follow(answers, task);
        }
    }

    /// Returns the links of the networks beside that of the phones.
    pub(super) fn links(&self) -> Attachments {
        match &self.kind {
            Kind::Declared(service) => service.links(),
            Kind::Scripted(_) => Attachments::new(),
        }
    }

    /// Adds what only a declared service can report.
    pub(super) fn add_to(&self, report: &mut ServiceReport) {
        if let Kind::Declared(service) = &self.kind {
            service.add_to(report);
        }
    }

    /// Returns the state for the program that replaces this one, or `None` while it is changing.
    pub(super) fn pass(&self) -> Option<Passed> {
        match &self.kind {
            Kind::Scripted(service) => service.pass(),
            Kind::Declared(service) => service.pass(),
        }
    }

    pub(super) fn pass_socket(&self, successor: &mut Command) -> io::Result<()> {
        match &self.kind {
            Kind::Scripted(service) => service.pass_socket(successor),
            Kind::Declared(_) => Ok(()),
        }
    }
}

fn observe_scripted(service: &mut Service) -> ObservedService {
    let end = service.look(Moment::now()).map(|how| End {
        how,
        had_started: true,
    });
    let run = if service.is_stopped() {
        Run::Stopped
    } else if service.has_started() {
        Run::Started
    } else if service.is_wanted() {
        Run::Starting
    } else {
        Run::Stopping
    };
    ObservedService {
        run,
        end,
        ..ObservedService::default()
    }
}

/// Thaws the file systems on the node's volumes, because neither a writer nor an unmount gets past a
/// freeze. The thaw of any other file system fails.
fn thaw(node: &Node) {
    for point in repl_cluster::node::attached::space::mount_points(node) {
        let mut thaw = std::process::Command::new("fsfreeze");
        thaw.arg("--unfreeze").arg(&point);
        if step::run(&mut thaw, Duration::MAX, &|| false).code == Some(0) {
            repl_service::warn(&repl_volume::attach::leftovers::thaw_warning(&point));
        }
    }
}

fn act_scripted(service: &mut Service, action: &Action) -> Result<(), String> {
    match *action {
        Action::Start(_) => service.start()?,
        Action::Stop { kill_at, .. } => service.stop(kill_at),
        Action::KillAt(at) => service.kill_at(at),
        _ => unreachable!("{action:?} applies only to [service]"),
    }
    Ok(())
}
