//! Sends requests to the data nodes at their replication addresses.

use repl_base::Failure;
use repl_base::nodes::queries::{ReplyWith, connect, gather, request_service, show_service};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::Look;
use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::{AdminError, ExitCode, Judgement, Silence, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::admin::placement::Orders;
use repl_cluster::manager::admin::service::{ServiceReport, ServiceRequest, ServiceView};

/// The answer of one node.
pub(super) struct NodeAnswer {
    pub(super) status: Status,
    pub(super) service: ServiceView,
}

impl NodeAnswer {
    pub(super) fn name(&self) -> &str {
        &self.status.node
    }

    /// Returns the node's copy of the orders.
    pub(super) fn orders(&self) -> Orders {
        self.service.orders.unwrap_or_default()
    }

    /// Returns the report of the node's `replctl auto-failover`, if that is running.
    pub(super) fn report(&self) -> Option<&ServiceReport> {
        self.service.report.as_ref()
    }
}

/// The answers of all data nodes, by name.
pub(super) struct Answers(pub(super) Vec<(String, Result<NodeAnswer, Silence>)>);

impl Answers {
    /// Returns the answer of node `name`, which must be a data node of the config.
    pub(super) fn get(&self, name: &str) -> Result<&NodeAnswer, &Silence> {
        let found = self.0.iter().find(|(node, _)| node == name);
        found.expect("the name was checked").1.as_ref()
    }

    pub(super) fn answering(&self) -> impl Iterator<Item = &NodeAnswer> {
        self.0.iter().filter_map(|(_, answer)| answer.as_ref().ok())
    }

    /// Judges the cluster. Only the nodes that have answered count as asked.
    pub(super) fn judge(&self, config: &Config) -> Judgement {
        let reply = |node: &Node| {
            Some(Ok(&self
                .answering()
                .find(|n| n.name() == node.name)?
                .status))
        };
        Judgement::new(config, &Vec::from_iter(config.nodes.iter().map(reply)))
    }

    /// Returns the newest orders of all nodes.
    pub(super) fn orders(&self) -> Orders {
        let copies = self.answering().map(NodeAnswer::orders);
        copies.fold(Orders::default(), Orders::merged)
    }

    /// Returns how the service failed on `name`, if it has done so more than `failures` times.
    pub(super) fn new_failure(&self, name: &str, failures: u64) -> Option<&str> {
        let report = self.get(name).ok()?.report()?;
        (report.failures > failures).then(|| report.failure.as_deref().unwrap_or("see its log"))
    }

    pub(super) fn primary(&self) -> Option<&NodeAnswer> {
        primary_among(self.answering(), |node| &node.status)
    }
}

/// The cluster, as reached from the host of `here`.
pub(super) struct Nodes<'a> {
    pub(super) config: &'a Config,
    pub(super) here: &'a Node,
}

impl Nodes<'_> {
    pub(super) fn ask(&self) -> Answers {
        self.look(Some(Look::Latest))
    }

    /// Queries all data nodes in parallel, because each dead node takes two seconds to time out.
    pub(super) fn look(&self, facts: Option<Look>) -> Answers {
        let nodes = self.config.nodes.iter();
        let nodes = nodes.filter(|node| node.role == NodeRole::Data);
        let service = |client: &mut Client, _: &Status| show_service(client);
        let replies = gather(self.config, self.here, nodes, facts, service).into_iter();
        Answers(Vec::from_iter(replies.map(|(node, reply)| {
            (node.name.clone(), answer_of(node, reply))
        })))
    }

    pub(super) fn send(&self, name: &str, request: ServiceRequest) -> Result<(), Failure> {
        self.request(name, request).map(drop)
    }

    pub(super) fn request(
        &self,
        name: &str,
        request: ServiceRequest,
    ) -> Result<ServiceView, Failure> {
        let (_, node) = self.config.node(name)?;
        let mut client = connect(self.config, self.here, node)
            .map_err(|silence| AdminError::new(ExitCode::Unreachable, silence.why))?;
        request_service(&mut client, request).map_err(|failure| match failure {
            Failure::Daemon(error) => Failure::Failed(format!("{name}: {error}")),
            other => other,
        })
    }
}

fn answer_of(node: &Node, reply: ReplyWith<ServiceView>) -> Result<NodeAnswer, Silence> {
    match reply {
        Ok((status, service)) => Ok(NodeAnswer { status, service }),
        // An error on an open connection lacks the node's name.
        Err(silence) if silence.asked_by.is_none() => Err(Silence {
            why: format!("{}: {silence}", node.name),
            ..silence
        }),
        Err(silence) => Err(silence),
    }
}
