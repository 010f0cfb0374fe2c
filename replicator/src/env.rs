//! The environment that every part of the core uses: the config, the time, the memory, and the
//! queue of outputs for the driver.

mod disk_time;
mod rereads;
mod tickets;

use std::collections::VecDeque;

pub(crate) use self::disk_time::{Background, DataFile, Target, Work};
pub(crate) use self::tickets::For;

use self::disk_time::DiskTime;
pub(crate) use self::disk_time::OPERATION_BLOCKS;
use self::rereads::Rereads;
use self::tickets::Tickets;
use crate::checksum::mix;
use crate::config::ReplicaConfig;
use crate::io::*;
use crate::memory::{Memory, Purpose};
use crate::meta::config::Name;
use crate::next_step::Message;
use crate::types::*;

#[derive(Debug)]
pub(crate) struct Env<M: Memory> {
    config: ReplicaConfig,
    memory: M,
    now: Time,
    rng: u64,
    token: u64,
    out: VecDeque<Output<M::Buffer>>,
    tickets: Tickets,
    rereads: Rereads<M::Buffer>,
    disk_time: DiskTime,
    /// Nodes that were removed from the config since the process started.
    gone: Vec<NodeId>,
    /// Set while a store is foreign. Any operation that would change a store then panics.
    leaves_stores_alone: bool,
}

impl<M: Memory> Env<M> {
    pub(crate) fn new(config: ReplicaConfig, memory: M, now: Time, seed: [u8; 32]) -> Self {
        let rng = seed
            .chunks_exact(8)
            .fold(0x9e37_79b9_7f4a_7c15, |acc, chunk| {
                let word = chunk.iter().fold(0u64, |w, &b| w << 8 | u64::from(b));
                mix(acc ^ word)
            });
        Self {
            config,
            memory,
            now,
            rng,
            token: mix(rng) >> 1,
            out: VecDeque::with_capacity(1024),
            tickets: Tickets::new(),
            rereads: Rereads::new(),
            disk_time: DiskTime::default(),
            gone: Vec::new(),
            leaves_stores_alone: false,
        }
    }

    pub(crate) fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Applies a changed config file.
    pub(crate) fn set_config(&mut self, config: ReplicaConfig, gone: Vec<NodeId>) {
        self.config = config;
        self.gone = gone;
    }

    /// The nodes that the config currently has.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let all = (0..).map(NodeId).take(self.config.nodes.len());
        all.filter(|n| !self.gone.contains(n))
    }

    pub(crate) fn me(&self) -> NodeId {
        self.config.me
    }

    pub(crate) fn name(&self, node: NodeId) -> Name {
        self.config.nodes[usize::from(node.0)]
    }

    /// A node's name, or its number if the config has no such node. For nodes that a command names.
    pub(crate) fn name_or_number(&self, node: NodeId) -> String {
        let name = self.config.nodes.get(usize::from(node.0));
        name.map_or_else(|| node.to_string(), ToString::to_string)
    }

    /// The names of `nodes`, separated by commas.
    pub(crate) fn names(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        let names: Vec<_> = nodes.map(|node| self.name(node)).collect();
        if names.is_empty() {
            "nobody".into()
        } else {
            names.join(", ")
        }
    }

    /// Whether this node is a witness.
    pub(crate) fn is_witness(&self) -> bool {
        self.config.is_witness(self.config.me)
    }

    /// The node with this name.
    pub(crate) fn node_named(&self, name: &str) -> Option<NodeId> {
        let is_named = |node: &NodeId| self.config.nodes[usize::from(node.0)].as_str() == name;
        self.nodes().find(is_named)
    }

    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Sets the time to the driver's latest reading. The time never decreases.
    pub(crate) fn advance_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    pub(crate) fn memory(&self) -> &M {
        &self.memory
    }

    pub(crate) fn memory_mut(&mut self) -> &mut M {
        &mut self.memory
    }

    pub(crate) fn alloc(&mut self, purpose: Purpose, blocks: u32) -> Option<M::Buffer> {
        self.memory.alloc(purpose, blocks)
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.rng = mix(self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.rng
    }

    pub(crate) fn random_wide(&mut self) -> u128 {
        u128::from(self.random()) << 64 | u128::from(self.random()) | 1
    }

    /// Returns a new token, which matches an answer to its request.
    pub(crate) fn next_token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }

    /// Queues an output for the driver.
    #[inline]
    pub(crate) fn put(&mut self, output: Output<M::Buffer>) {
        self.out.push_back(output);
    }

    /// Removes the oldest output from the queue.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<Output<M::Buffer>> {
        self.out.pop_front()
    }

    /// Answers an operator.
    pub(crate) fn answer(&mut self, id: AdminId, result: AdminResult) {
        self.put(Output::AdminReply { id, result });
    }

    /// Forbids or allows changes to the stores (C6).
    pub(crate) fn leave_stores_alone(&mut self, leave: bool) {
        self.leaves_stores_alone = leave;
    }

    /// Starts a disk operation.
    #[inline]
    pub(crate) fn issue(&mut self, what: For, op: DiskOp<M::Buffer>) {
        assert!(
            !self.leaves_stores_alone || !op.changes_stores(),
            "a store that this node did not write is left as it is"
        );
        let ticket = self.ticket(what, Target::of(&op), Work::of(&op));
        self.rereads.issue(ticket, op, &mut self.out);
    }

    /// Repeats a failed operation if it is a read whose error may be that of an adjacent read. If
    /// this returns `true`, the ticket completes once more.
    pub(crate) fn repeat_failed_read(&mut self, ticket: Ticket) -> bool {
        self.rereads.on_error(ticket, &mut self.out)
    }

    /// Returns the ticket for a new disk operation.
    pub(crate) fn ticket(&mut self, what: For, target: Target, work: Work) -> Ticket {
        let started = self
            .disk_time
            .start(what.background(), target, work, self.now);
        self.tickets.add(what, started)
    }

    /// Releases the ticket of a finished disk operation, and returns the operation's purpose.
    pub(crate) fn complete(&mut self, ticket: Ticket) -> For {
        let (what, started) = self.tickets.take(ticket);
        self.rereads.on_end(ticket, &mut self.out);
        self.disk_time.end(started, self.now);
        what
    }

    /// The limits for background work on the disks.
    pub(crate) fn disk_time(&self) -> &DiskTime {
        &self.disk_time
    }

    pub(crate) fn info(&mut self, text: impl Into<Message>) {
        self.log(LogLevel::Info, text.into());
    }

    pub(crate) fn warn(&mut self, text: impl Into<Message>) {
        self.log(LogLevel::Warn, text.into());
    }

    pub(crate) fn error(&mut self, text: impl Into<Message>) {
        self.log(LogLevel::Error, text.into());
    }

    fn log(&mut self, level: LogLevel, message: Message) {
        self.put(Output::Log(LogLine { level, message }));
    }
}
