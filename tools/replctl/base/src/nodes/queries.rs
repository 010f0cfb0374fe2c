//! Queries the nodes at their replication addresses, and gathers their replies into a view.

use std::panic::resume_unwind;
use std::time::Duration;

use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::{self, Look};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Connection, DiskState, Judgement, Role, Silence, SilenceKind, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::admin::service::{ServiceRequest, ServiceView};
use repl_cluster::startup;

use crate::Failure;

pub use feed::Reply;

/// Runs `query` for all `nodes` at once, so that their time-outs do not add up. Keeps their order.
pub fn ask_each<N: Send, T: Send>(
    nodes: impl IntoIterator<Item = N>,
    query: impl Fn(N) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let query = &query;
        let start = |node| scope.spawn(move || query(node));
        let threads = Vec::from_iter(nodes.into_iter().map(start));
        let results = threads.into_iter().map(|thread| thread.join());
        Vec::from_iter(results.map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))))
    })
}

/// Returns the data nodes other than `me`.
pub fn other_hosts<'a>(config: &'a Config, me: &'a Node) -> impl Iterator<Item = &'a Node> {
    let is_other = |node: &&Node| node.name != me.name && node.role == NodeRole::Data;
    config.nodes.iter().filter(is_other)
}

pub fn is_data_node(config: &Config, name: &str) -> bool {
    matches!(config.node(name), Ok((_, node)) if node.role == NodeRole::Data)
}

/// A node's report with the result of the caller's further requests, or the reason for its silence.
pub type ReplyWith<T> = Result<(Status, T), Silence>;

/// The connection to one node, which stays open between queries.
#[derive(Debug, Default)]
pub struct NodeLink(Option<Client>);

impl NodeLink {
    /// Requests the status, then runs `more`, and adds the host's `facts` if they are wanted.
    pub fn ask<T>(
        &mut self,
        connect: impl Fn() -> Result<Client, Silence>,
        facts: Option<Look>,
        more: impl Fn(&mut Client, &Status) -> Result<T, Silence>,
    ) -> ReplyWith<T> {
        let open = self.0.take();
        let mut ask_on = |mut client| {
            let mut report = feed::status(&mut client)?;
            let extra = more(&mut client, &report)?;
            // The facts come last, because a node whose config lacks this host may refuse them.
            if let Some(look) = facts {
                feed::add_facts(&mut client, &mut report, look)?;
            }
            self.0 = Some(client);
            Ok((report, extra))
        };
        // `repld` closes a connection that was idle for long.
        if let Some(Ok(reply)) = open.map(&mut ask_on) {
            return Ok(reply);
        }
        let client = connect()?;
        let has_spare_path = client.has_spare_path();
        match ask_on(client) {
            // A bad path can pass the handshake. The next connection avoids it.
            Err(_) if has_spare_path => ask_on(connect()?),
            reply => reply,
        }
    }
}

/// Queries `nodes` at once from the host of `me`, as in [`NodeLink::ask`]. Keeps their order.
pub fn gather<'a, T: Send>(
    config: &Config,
    me: &Node,
    nodes: impl IntoIterator<Item = &'a Node>,
    facts: Option<Look>,
    more: impl Fn(&mut Client, &Status) -> Result<T, Silence> + Sync,
) -> Vec<(&'a Node, ReplyWith<T>)> {
    ask_each(nodes, |to| {
        let connect = || connect(config, me, to);
        (to, NodeLink::default().ask(connect, facts, &more))
    })
}

/// Whether `host` was off while another one took the service off the disk.
pub fn has_missed_revert(config: &Config, me: &Node, host: &str) -> bool {
    let hosts = judge(config, &ask_all(config, me)).unreverted;
    hosts.iter().any(|name| name == host)
}

/// Queries every node for its status and its facts.
pub fn ask_all(config: &Config, me: &Node) -> Vec<Reply> {
    let replies = gather(config, me, &config.nodes, Some(Look::Anew), |_, _| Ok(()));
    Vec::from_iter(replies.into_iter().map(|(_, reply)| Ok(reply?.0)))
}

/// Returns the reports, without facts, of those `nodes` that answer.
pub fn reports_of<'a>(
    config: &Config,
    me: &Node,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Vec<Status> {
    let replies = gather(config, me, nodes, None, |_, _| Ok(())).into_iter();
    Vec::from_iter(replies.filter_map(|(_, reply)| Some(reply.ok()?.0)))
}

/// Whether all nodes answer, and all are new and empty, so that any data node may be promoted.
pub fn is_new_cluster(config: &Config, me: &Node) -> bool {
    let is_new = |report: &Status| {
        let awaits = report
            .diagnosis
            .as_ref()
            .is_some_and(|own| own.awaits_first_promotion());
        (awaits || report.role == Role::Witness && report.epoch == 0)
            && report
                .peers
                .iter()
                .all(|peer| peer.connection == Connection::Connected)
    };
    let own = Client::connect_to(me)
        .ok()
        .and_then(|mut client| feed::status(&mut client).ok());
    own.is_some_and(|own| is_new(&own)) && {
        let all = reports_of(config, me, &config.nodes);
        all.len() == config.nodes.len() && all.iter().all(is_new)
    }
}

/// Returns the report of the node `to`, if it answers at its replication address.
pub fn remote_report(config: &Config, me: &Node, to: &Node) -> Option<Status> {
    feed::status(&mut Client::query_remote(config, me, to).ok()?).ok()
}

/// Sends a request about the service on an open connection.
pub fn request_service(
    client: &mut Client,
    request: ServiceRequest,
) -> Result<ServiceView, Failure> {
    match client.request(&Request::Service { request })? {
        Response::Service(view) => Ok(view),
        other => Err(Failure::of(other)),
    }
}

/// Asks for the state of the service, as a further request of [`gather`].
pub fn show_service(client: &mut Client) -> Result<ServiceView, Silence> {
    request_service(client, ServiceRequest::Show).map_err(|why| why.to_string().into())
}

/// Returns the report of the client's node, if it answers within `limit`.
pub fn report_within(client: &mut Client, limit: Duration) -> Option<Status> {
    client.submit(&Request::Status).ok()?;
    feed::report_in(client.receive(Some(limit)).ok()?).ok()
}

pub fn connect(config: &Config, node: &Node, to: &Node) -> Result<Client, Silence> {
    Client::query_remote(config, node, to).or_else(|error| {
        if to.name != node.name {
            return Err(error);
        }
        // Fall back to the admin socket: the local address may be down.
        Client::connect_to(node).map_err(|local| {
            let is_stopped = Silence::from(local).kind == SilenceKind::NotListening;
            let obstacle = is_stopped.then(|| obstacle_to_start(config, node));
            let kind = obstacle.flatten().unwrap_or(error.kind);
            Silence { kind, ..error }
        })
    })
}

/// Returns why the disks of this host's node would make a start fail.
fn obstacle_to_start(config: &Config, node: &Node) -> Option<SilenceKind> {
    if matches!(node.meta_path().try_exists(), Ok(false)) {
        return Some(SilenceKind::NotCreated);
    }
    let superblock = startup::superblock(node).filter(|_| node.role == NodeRole::Data)?;
    let differs = startup::check_unused_volumes(config, &superblock).is_err();
    differs.then_some(SilenceKind::OtherVolumes)
}

/// Judges the cluster from the replies of all nodes.
pub fn judge(config: &Config, replies: &[Reply]) -> Judgement {
    Judgement::new(
        config,
        &Vec::from_iter(replies.iter().map(|reply| Some(reply.as_ref()))),
    )
}

pub fn service_view(node: &Node) -> Option<ServiceView> {
    ask_service(node, ServiceRequest::Show)
}

pub fn ask_service(node: &Node, request: ServiceRequest) -> Option<ServiceView> {
    request_service(&mut Client::connect_to(node).ok()?, request).ok()
}

/// Whether all volumes of the node are `UpToDate`. True for a node without volumes.
pub fn has_current_disks(status: &Status) -> bool {
    let mut volumes = status.volumes.iter();
    volumes.all(|volume| volume.disk_state == DiskState::UpToDate)
}

pub fn is_connected(status: &Status, name: &str) -> bool {
    let mut peers = status.peers.iter();
    peers.any(|peer| peer.name == name && peer.connection == Connection::Connected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_hindered_by_missing_metadata_or_other_volumes() {
        let site = repl_testing::Site::new("a");
        let (mut config, node) = (site.config.clone(), site.node());
        assert_eq!(
            obstacle_to_start(&config, node),
            Some(SilenceKind::NotCreated)
        );
        site.format();
        assert_eq!(obstacle_to_start(&config, node), None);
        config.volumes[0].name = "rec".into();
        assert_eq!(
            obstacle_to_start(&config, node),
            Some(SilenceKind::OtherVolumes)
        );
    }
}
