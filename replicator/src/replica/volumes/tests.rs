//! Volume changes on one node, whose peers' answers and commits the test decides.

use super::*;
use crate::disk::Ended;
use crate::disk::tests::rig::Rig;
use crate::env::For;
use crate::io::{AdminError, AdminResult, DiskOp, Output};
use crate::meta::volumes::VolumesError;
use crate::replica::common::append::Control;
use crate::replica::testing::{B, Bench, C, Heap, VOLUME, with_members};

const EPOCH: Epoch = Epoch(1);
const TIMEOUT_NS: u64 = 60_000_000_000;
const FULL: DiskError = DiskError::Os(28);

type Edit = fn(&Volumes) -> Result<Volumes, VolumesError>;

const GROW: Edit = |v| v.resized("db", v.bytes(VOLUME) + BLOCK_BYTES_U64);
const ADD: Edit = |v| v.with(Name::from("logs").unwrap(), BLOCK_BYTES_U64);
const SHRINK: Edit = |v| v.resized("db", v.bytes(VOLUME) - BLOCK_BYTES_U64);
const REMOVE: Edit = |v| v.without("db");

struct Node {
    bench: Bench,
    changes: VolumeChanges,
    has_lease: bool,
    has_requests: bool,
    /// The result of each disk operation that makes room.
    room_result: Result<(), DiskError>,
    /// The tables for which the files were resized. The current table stands for a release.
    resized_for: Vec<Volumes>,
}

impl Node {
    /// The Primary of three members.
    fn primary() -> Self {
        let mut node = Self {
            bench: Bench::with_config(with_members(&["a", "b", "c"])),
            changes: VolumeChanges::default(),
            has_lease: true,
            has_requests: false,
            room_result: Ok(()),
            resized_for: Vec::new(),
        };
        node.turn();
        node
    }

    fn follower() -> Self {
        let mut node = Self::primary();
        node.bench.follow(Seq(0));
        node
    }

    fn call<T>(&mut self, call: impl FnOnce(&mut VolumeChanges, &mut Context<'_, Heap>) -> T) -> T {
        let mut cx = Context {
            env: &mut self.bench.rig.env,
            disk: &mut self.bench.rig.disk,
            peers: &mut self.bench.peers,
            role: self.bench.role,
            conditions: self.bench.conditions,
        };
        call(&mut self.changes, &mut cx)
    }

    fn volumes(&self) -> Volumes {
        self.bench.rig.disk.volumes().clone()
    }

    fn try_start(&mut self, is_held: bool, edit: Edit) -> Option<AdminResult> {
        let deadline = self.bench.rig.env.now().after(TIMEOUT_NS);
        self.call(|changes, cx| {
            changes.start(cx, AdminId(1), deadline, "change".into(), is_held, edit)
        })
    }

    /// Starts a change. Returns its table.
    fn start(&mut self, edit: Edit) -> Volumes {
        assert_eq!(self.try_start(false, edit), None);
        self.turn();
        edit(&self.volumes()).unwrap()
    }

    /// Runs one turn in the order of the replica's.
    fn turn(&mut self) {
        let (has_lease, has_requests) = (self.has_lease, self.has_requests);
        let table = self.call(|changes, cx| {
            changes.release_unused_room(cx);
            changes.poll(cx);
            changes.poll_change(cx, has_lease, has_requests)
        });
        if let Some(table) = table {
            let record = self.bench.append_control(EPOCH, Control::Volumes(&table));
            self.changes.on_appended(&mut self.bench.rig.env, record);
        }
        self.call(|changes, cx| {
            changes.expire_change(cx);
            changes.release_unused_room(cx);
        });
        self.finish_room_ops();
        self.bench.tick();
        let Rig {
            env, disk, ended, ..
        } = &mut self.bench.rig;
        if std::mem::take(ended)
            .iter()
            .any(|e| matches!(e, Ended::AtVolumes))
            && let Some(table) = self.changes.prepare_next_table(env, disk)
        {
            disk.take_volumes(&table.volumes, table.at);
            disk.apply_volumes(env);
        }
        self.finish_room_ops();
    }

    /// Completes the operations that make or release room, which the rig does not know.
    fn finish_room_ops(&mut self) {
        let Rig { env, disk, .. } = &mut self.bench.rig;
        let (mut others, mut other_ops) = (Vec::new(), Vec::new());
        while let Some(output) = env.take() {
            let Output::Disk { ticket, op } = output else {
                others.push(output);
                continue;
            };
            match env.complete(ticket) {
                For::Room => {
                    if let DiskOp::MakeRoom { volumes, .. } = op {
                        self.resized_for.push(*volumes);
                    }
                    disk.on_room_op_done(env, self.room_result);
                }
                purpose => other_ops.push((purpose, op)),
            }
        }
        others.into_iter().for_each(|output| env.put(output));
        other_ops
            .into_iter()
            .for_each(|(purpose, op)| env.issue(purpose, op));
    }

    /// Runs enough turns for all work that waits for no peer.
    fn run(&mut self) {
        (0..60).for_each(|_| self.turn());
    }

    /// Takes the requests for room, which must all be for `table`. Returns their tokens.
    fn requests_for<const N: usize>(&mut self, table: &Volumes, conns: [ConnId; N]) -> [u64; N] {
        let frames = self.bench.frames();
        assert_eq!(Vec::from_iter(frames.iter().map(|f| f.0)), conns);
        std::array::from_fn(|n| match &frames[n].1 {
            Frame::Prepare { token, volumes } if **volumes == *table => *token,
            other => panic!("{other:?}"),
        })
    }

    /// Starts a change to which both peers agree. Returns its table.
    fn start_agreed(&mut self, edit: Edit) -> Volumes {
        let table = self.start(edit);
        let [b, c] = self.requests_for(&table, [B, C]);
        self.changes.on_room_answer(B, b, Ok(()));
        self.changes.on_room_answer(C, c, Ok(()));
        self.run();
        table
    }

    fn has_record(&self) -> bool {
        !self.bench.rig.disk.log().unapplied_volumes().is_empty()
    }

    fn commit(&mut self) {
        let tail = self.bench.rig.disk.log().tail().id.seq;
        self.bench.rig.commit(tail);
    }

    fn closes_exports(&self) -> bool {
        self.changes.closes_exports(&self.bench.rig.disk)
    }

    /// Asserts that the operator's only answer is a failure whose text has `part`.
    fn assert_failed(&self, part: &str) {
        let answers = self.bench.answers();
        assert!(
            matches!(&answers[..], [Err(AdminError::Failed(why))] if why.text.contains(part)),
            "{answers:?}"
        );
        assert!(!self.changes.is_changing());
    }

    fn request_room(&mut self, conn: ConnId, table: &Volumes) {
        self.call(|changes, cx| changes.on_room_request(cx, conn, 7, table.clone()));
    }
}

fn prepared(result: Result<(), DiskError>) -> [(ConnId, Frame); 1] {
    [(B, Frame::Prepared { token: 7, result })]
}

#[test]
fn the_record_waits_for_each_members_answer_to_its_own_request() {
    let mut node = Node::primary();
    let table = node.start(GROW);
    let [b, c] = node.requests_for(&table, [B, C]);
    node.changes.on_room_answer(B, b, Ok(()));
    node.changes.on_room_answer(B, c, Ok(()));
    node.changes.on_room_answer(C, b, Ok(()));
    node.run();
    assert!(!node.has_record());
    assert_eq!(node.bench.frames(), []);
    node.changes.on_room_answer(C, c, Ok(()));
    node.turn();
    assert_eq!(*node.bench.rig.disk.log().volumes(), table);
}

#[test]
fn the_record_waits_for_the_primarys_own_room() {
    let mut node = Node::primary();
    let table = GROW(&node.volumes()).unwrap();
    let poll = |node: &mut Node| node.call(|changes, cx| changes.poll_change(cx, true, false));
    assert_eq!((node.try_start(false, GROW), poll(&mut node)), (None, None));
    let [b, c] = node.requests_for(&table, [B, C]);
    node.changes.on_room_answer(B, b, Ok(()));
    node.changes.on_room_answer(C, c, Ok(()));
    assert_eq!(poll(&mut node), None);
    node.finish_room_ops();
    assert_eq!(poll(&mut node), Some(table));
}

#[test]
fn the_record_waits_for_the_lease_and_for_a_settled_config() {
    let mut node = Node::primary();
    node.has_lease = false;
    node.start_agreed(GROW);
    assert!(!node.has_record());
    node.has_lease = true;
    node.bench
        .append_control(EPOCH, Control::Membership(&with_members(&["a", "b"])));
    node.run();
    assert!(!node.has_record());
    node.commit();
    node.run();
    assert!(node.has_record());
}

#[test]
fn new_space_is_added_while_clients_work_and_reported_once_it_is_applied() {
    for edit in [GROW, ADD] {
        let mut node = Node::primary();
        node.has_requests = true;
        let table = node.start_agreed(edit);
        assert!(node.has_record() && !node.closes_exports());

        node.commit();
        node.bench.persist();
        node.turn();
        assert_eq!(node.bench.answers(), []);
        node.run();
        assert_eq!(node.bench.answers(), [Ok(())]);
        assert_eq!(node.volumes(), table);
        assert_eq!(node.resized_for, [table]);
        assert_eq!(node.bench.frames(), []);
    }
}

#[test]
fn removing_blocks_closes_the_exports_and_waits_for_open_requests() {
    for edit in [SHRINK, REMOVE] {
        let mut node = Node::primary();
        node.has_requests = true;
        node.start_agreed(edit);
        assert!(!node.has_record() && node.closes_exports());
        node.has_requests = false;
        node.turn();
        assert!(node.has_record());
        assert_eq!(node.resized_for, []);

        // The record can still commit after the operator has given up.
        node.bench.pass(TIMEOUT_NS);
        node.turn();
        assert!(!node.changes.is_changing() && node.closes_exports());
    }
}

#[test]
fn a_change_that_cannot_be_made_is_refused_before_any_node_is_asked() {
    fn refusal(mut node: Node, is_held: bool, edit: Edit) -> String {
        let error = node.try_start(is_held, edit).unwrap().unwrap_err();
        node.turn();
        assert_eq!((node.bench.frames(), node.resized_for), (vec![], vec![]));
        error.to_string()
    }
    assert!(refusal(Node::follower(), false, GROW).contains("b is Primary"));
    assert!(refusal(Node::primary(), true, GROW).contains("writes are held"));
    assert!(refusal(Node::primary(), false, |v| v.without("x")).contains("no such volume"));

    let mut node = Node::primary();
    node.bench.disconnect(C);
    assert_eq!(node.try_start(false, |v| Ok(v.clone())), Some(Ok(())));
    assert!(refusal(node, false, GROW).starts_with("c cannot be reached"));

    let mut node = Node::primary();
    let inherited = GROW(&node.volumes()).unwrap();
    node.bench
        .append_control(EPOCH, Control::Volumes(&inherited));
    assert!(refusal(node, false, ADD).contains("in progress"));

    let mut node = Node::primary();
    let table = node.start(SHRINK);
    node.requests_for(&table, [B, C]);
    assert!(refusal(node, false, ADD).contains("in progress"));
}

#[test]
fn a_node_that_is_no_member_is_not_asked() {
    let mut node = Node::primary();
    node.bench = Bench::with_config(with_members(&["a", "b"]));
    let table = node.start(GROW);
    let [b] = node.requests_for(&table, [B]);
    node.changes.on_room_answer(B, b, Ok(()));
    node.turn();
    assert!(node.has_record());
}

#[test]
fn a_change_that_fails_before_its_record_releases_the_room_on_all_members() {
    type Failure = fn(&mut Node, u64);
    let failures: [(Failure, &str); 3] = [
        (
            |node, c| node.changes.on_room_answer(C, c, Err(FULL)),
            "c: operating system error 28",
        ),
        (
            |node, _| node.bench.pass(TIMEOUT_NS),
            "waiting for c to allocate space",
        ),
        (
            |node, _| node.call(|changes, cx| changes.on_term_ended(cx)),
            "nothing is changed",
        ),
    ];
    for (fail, text) in failures {
        let mut node = Node::primary();
        let (old, table) = (node.volumes(), node.start(GROW));
        let [b, c] = node.requests_for(&table, [B, C]);
        node.changes.on_room_answer(B, b, Ok(()));
        fail(&mut node, c);
        node.run();
        node.assert_failed(text);
        assert!(!node.has_record());
        node.requests_for(&old, [B, C]);
        assert_eq!(node.resized_for, [table, old]);
    }
}

#[test]
fn the_loss_of_a_member_fails_the_change_even_after_it_has_agreed() {
    let mut node = Node::primary();
    node.has_lease = false;
    node.start_agreed(GROW);
    node.bench.disconnect(C);
    node.has_lease = true;
    node.turn();
    node.assert_failed("c cannot be reached");
    assert!(!node.has_record());
}

#[test]
fn a_change_that_found_no_space_can_be_repeated_at_once() {
    let mut node = Node::primary();
    node.room_result = Err(FULL);
    node.start(GROW);
    node.turn();
    node.assert_failed("a: operating system error 28");
    node.bench.frames();
    node.room_result = Ok(());
    node.start_agreed(GROW);
    assert!(node.has_record());
}

#[test]
fn a_time_out_after_the_record_leaves_the_outcome_open_and_keeps_the_room() {
    let mut node = Node::primary();
    let table = node.start_agreed(GROW);
    let left_ns = node
        .changes
        .deadline()
        .unwrap()
        .since(node.bench.rig.env.now());
    node.bench.pass(left_ns);
    node.turn();
    assert!(matches!(
        node.bench.answers()[..],
        [Err(AdminError::NoQuorum(_))]
    ));
    node.run();
    assert_eq!(node.bench.frames(), []);
    node.commit();
    node.run();
    assert_eq!(node.volumes(), table);
    assert_eq!(node.resized_for, [table]);
}

#[test]
fn a_member_is_asked_only_when_it_has_applied_the_previous_change() {
    let mut node = Node::primary();
    node.start_agreed(GROW);
    node.commit();
    node.run();
    node.bench.rig.outputs.clear();
    node.bench
        .peer(B)
        .on_disk_status(Seq(1), Default::default());
    let table = node.start(ADD);
    node.requests_for(&table, [B]);
    node.bench.pass(TIMEOUT_NS);
    node.turn();
    node.assert_failed("waiting for c to apply the previous volume change");
}

#[test]
fn answers_from_an_earlier_epoch_do_not_count() {
    let mut node = Node::primary();
    node.has_lease = false;
    let table = node.start_agreed(GROW);
    node.changes.on_term_began();
    node.has_lease = true;
    node.run();
    assert!(!node.has_record());
    node.requests_for(&table, [B, C]);
}

#[test]
fn a_new_primary_opens_its_exports_only_when_its_stores_have_every_table() {
    let mut node = Node::primary();
    let table = GROW(&node.volumes()).unwrap();
    node.bench.append_control(EPOCH, Control::Volumes(&table));
    node.changes.on_term_began();
    node.run();
    assert!(node.closes_exports());
    node.commit();
    node.run();
    assert!(!node.closes_exports());
}

#[test]
fn a_follower_makes_room_only_for_its_primary_and_reports_the_result() {
    let mut node = Node::follower();
    let table = GROW(&node.volumes()).unwrap();
    node.request_room(C, &table);
    node.run();
    assert_eq!((node.bench.frames(), node.resized_for.len()), (vec![], 0));
    for result in [Err(FULL), Ok(())] {
        node.room_result = result;
        node.request_room(B, &table);
        node.request_room(C, &table);
        node.run();
        assert_eq!(node.bench.frames(), prepared(result));
    }

    node.request_room(B, &table);
    node.bench.role = RoleView::Idle;
    node.run();
    assert_eq!(node.bench.frames(), []);
}

#[test]
fn a_follower_agrees_only_when_its_stores_have_every_table_in_its_log() {
    let mut node = Node::follower();
    let first = GROW(&node.volumes()).unwrap();
    let second = ADD(&first).unwrap();
    node.bench.append_control(EPOCH, Control::Volumes(&first));
    node.request_room(B, &second);
    node.run();
    assert_eq!(node.bench.frames(), []);
    node.commit();
    node.run();
    assert_eq!(node.bench.frames(), prepared(Ok(())));
    assert_eq!(node.resized_for, [first, second]);
}

#[test]
fn a_followers_room_is_released_on_request_or_by_its_promotion_but_not_in_a_resync() {
    let releases: [fn(&mut Node); 2] = [
        |node| node.request_room(B, &node.volumes()),
        |node| node.bench.role = Bench::new().role,
    ];
    for release in releases {
        let mut node = Node::follower();
        let (old, table) = (node.volumes(), GROW(&node.volumes()).unwrap());
        node.request_room(B, &table);
        node.run();
        node.bench.conditions = Conditions::from_fn(|c| c == Condition::Resyncing);
        release(&mut node);
        node.run();
        let Rig { env, disk, .. } = &mut node.bench.rig;
        assert_eq!(disk.has_room_for(env, &table), HasRoom::Yes);
        node.bench.conditions = Conditions::default();
        release(&mut node);
        node.run();
        assert_eq!(node.resized_for, [table, old]);
    }
}

#[test]
fn a_node_without_space_for_a_committed_table_says_so_once_and_retries() {
    let mut node = Node::follower();
    let (old, table) = (node.volumes(), ADD(&node.volumes()).unwrap());
    node.room_result = Err(FULL);
    node.bench.append_control(EPOCH, Control::Volumes(&table));
    node.commit();
    node.run();
    assert_eq!(node.volumes(), old);
    assert_eq!(
        node.changes.lacking().unwrap(),
        [Name::from("logs").unwrap()]
    );
    let logged = node.bench.rig.logged.iter();
    assert_eq!(
        logged
            .filter(|line| line.contains("no space for volume"))
            .count(),
        1
    );

    node.room_result = Ok(());
    node.bench.pass(TIMEOUT_NS);
    node.run();
    assert_eq!(node.volumes(), table);
}

#[test]
fn removed_space_leaves_the_files_before_new_room_is_made() {
    let mut node = Node::follower();
    let (grown, shrunk) = (
        GROW(&node.volumes()).unwrap(),
        SHRINK(&node.volumes()).unwrap(),
    );
    node.bench.append_control(EPOCH, Control::Volumes(&shrunk));
    let Rig { env, disk, .. } = &mut node.bench.rig;
    assert_eq!(
        node.changes.prepare_next_table(env, disk).unwrap().volumes,
        shrunk
    );
    assert_eq!(disk.has_room_for(env, &grown), HasRoom::NotYet);
    assert!(disk.is_room_idle());
}
