//! The input of every observer: the node, the facts that several need, and the lines so far.

use std::cell::OnceCell;
use std::net::SocketAddr;

use repl_base::Failure;
use repl_base::nodes::queries::Reply;
use repl_cluster::admin::Problem;
use repl_cluster::admin::{Code, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::node::running::Running;
use repl_volume::hiding::Survey;

/// The description of something that is in order, or a problem.
pub type Outcome = Result<String, Problem>;

/// The subject of an observer, and one of its outcomes. Only the screen reads the subject.
pub(crate) type Line = (&'static str, Outcome);

/// The state that `protect` is about to create.
#[derive(Clone, Copy)]
pub struct Plan<'a> {
    pub service: &'a ServiceConfig,
    /// The addresses that the config gets.
    pub spares: &'a [SocketAddr],
    /// Whether the service runs on this host's files. A standby's own are not used.
    pub has_data: bool,
}

pub struct Host<'a> {
    pub config: &'a Config,
    pub node: &'a Node,
    pub plan: Option<Plan<'a>>,
    /// The report of the node's `repld`. Only `check` asks for it, and for `daemon` and `denial`.
    pub report: Option<Status>,
    pub daemon: Option<Running>,
    /// The reason why this user may not ask `repld`.
    pub(crate) denial: Option<String>,
    pub(crate) is_running: bool,
    pub(crate) drbd_has_stores: bool,
    pub(crate) lines: Vec<Line>,
    // The first observer that needs one of these slow facts reads it.
    pub(crate) replies: OnceCell<Vec<Reply>>,
    pub(crate) foreign_store: OnceCell<Option<Problem>>,
    pub(crate) contents: OnceCell<Option<Outcome>>,
    survey: OnceCell<Result<Survey, Failure>>,
}

impl<'a> Host<'a> {
    pub(crate) fn new(config: &'a Config, node: &'a Node) -> Self {
        Self {
            config,
            node,
            plan: None,
            report: None,
            daemon: None,
            denial: None,
            is_running: false,
            drbd_has_stores: false,
            lines: Vec::new(),
            replies: OnceCell::new(),
            foreign_store: OnceCell::new(),
            contents: OnceCell::new(),
            survey: OnceCell::new(),
        }
    }

    /// Returns the service that this host can get.
    pub fn service(&self) -> Option<&'a ServiceConfig> {
        let planned = self.plan.map(|plan| plan.service);
        planned.or(self.config.service.as_ref().filter(|_| self.is_data()))
    }

    pub fn is_data(&self) -> bool {
        is_data_node(self.node)
    }

    /// Whether the node's files can be used. A test write to a hung disk would never return.
    pub fn disk_answers(&self) -> bool {
        !(self.report.as_ref()).is_some_and(|report| report.has(Code::DiskHangs))
    }

    /// Returns each node's report, or the reason for its silence.
    pub fn replies(&self) -> &[Reply] {
        (self.replies).get_or_init(|| repl_pacemaker::reporter::ask_all(self.config, self.node))
    }

    /// Returns udev's view of the stores, if the node has some.
    pub fn survey(&self) -> Option<&Result<Survey, Failure>> {
        (self.is_data() && self.disk_answers() && self.node.meta_path().exists())
            .then(|| (self.survey).get_or_init(|| Survey::of(self.config, self.node)))
    }

    pub(crate) fn add(&mut self, subject: &'static str, outcome: Outcome) {
        self.lines.push((subject, outcome));
    }

    /// Returns the problems that the earlier observers have found.
    pub(crate) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.lines.iter().filter_map(|line| line.1.as_ref().err())
    }

    /// Whether an earlier observer has found a problem with this code.
    pub fn has(&self, code: Code) -> bool {
        self.problems().any(|problem| problem.code == code)
    }
}

/// Returns whether the node is a data node, not a witness.
pub fn is_data_node(node: &Node) -> bool {
    node.role == NodeRole::Data
}
