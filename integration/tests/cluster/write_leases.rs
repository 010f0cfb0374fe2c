//! Write leases as NBD clients and operators see them: real sockets, their buffers, and the texts
//! that tell a final refusal from a temporary one. The simulator checks the rules themselves.

use std::io::{Read, Write};
use std::time::Duration;

use integration::{BOUND, MEMORY, Scene, small};
use repl_cluster::admin::client::{Client as Admin, status_of};
use repl_cluster::admin::lease::{self, Lease, LeaseError};
use repl_cluster::admin::{ExitCode, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::nbd_client::claim::{self, OpenError};
use repl_cluster::nbd_client::{Client, ClientRequest, Pipeline};
use repl_cluster::tls::identity::Identity;
use tools::cluster::{Port, Spec};

use crate::fencing::fence;

const BLOCK: usize = 4096;

fn config(scene: &Scene) -> Config {
    Config::load(scene.cluster.config()).expect("a config")
}

pub(crate) fn node(scene: &Scene, node: usize) -> Node {
    let name = scene.cluster.name(node);
    config(scene).node(name).expect("a node").1.clone()
}

fn admin(scene: &Scene, at: usize) -> Admin {
    Admin::connect_to(&node(scene, at)).expect("repld runs")
}

pub(crate) fn take(scene: &Scene, at: usize, take_over: bool) -> Result<Lease, LeaseError> {
    lease::take(&mut admin(scene, at), "db", take_over, BOUND)
}

/// Repeats an attempt to open a claim until it succeeds or is refused for good, as a holder does.
fn settle<T>(
    scene: &mut Scene,
    mut open: impl FnMut() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let settled = scene.cluster.wait("the claim is decided", BOUND, |_| {
        Ok(match open() {
            Err(OpenError::NotNow(why)) => Err(why),
            decided => Ok(decided),
        })
    });
    settled.unwrap_or_else(|error| panic!("{error}"))
}

fn refusal(scene: &mut Scene, at: usize, lease: &Lease) -> OpenError {
    let socket = scene.cluster.nbd_socket(at);
    settle(scene, || claim::open_local(&socket, &lease.export, BOUND)).expect_err("a refusal")
}

/// Connects a client with the claim, as soon as the node serves it.
pub(crate) fn connect(scene: &mut Scene, at: usize, lease: &Lease) -> Client {
    let uri = repl_cluster::nbd_client::Uri::unix(&lease.export, scene.cluster.nbd_socket(at));
    let connected = scene.cluster.wait("the claim is served", BOUND, |_| {
        Ok(Client::connect(&uri).map_err(|error| error.to_string()))
    });
    let mut client = connected.unwrap_or_else(|error| panic!("{error}"));
    client.set_idle_timeout(Some(BOUND));
    client
}

pub(crate) fn await_report(
    scene: &mut Scene,
    at: usize,
    what: &str,
    condition: impl Fn(&Status) -> bool,
) -> Status {
    let node = node(scene, at);
    let report = scene.cluster.wait(what, BOUND, |_| {
        Ok(match status_of(&node) {
            Ok(report) if condition(&report) => Ok(report),
            other => Err(format!("{other:?}")),
        })
    });
    report.unwrap_or_else(|error| panic!("{error}"))
}

pub(crate) fn await_owner(scene: &mut Scene, at: usize, connected: bool) {
    await_report(
        scene,
        at,
        "the owner comes or goes",
        |report| matches!(&report.write_leases[..], [lease] if lease.connected == Some(connected)),
    );
}

pub(crate) fn block(client: &mut Client, number: usize) -> Vec<u8> {
    let mut data = vec![0; BLOCK];
    let read = client.read_at((number * BLOCK) as u64, &mut data);
    read.expect("readable");
    data
}

pub(crate) fn write_of(offset: usize, data: &[u8]) -> ClientRequest<'_> {
    let (offset, fua) = (offset as u64, true);
    ClientRequest::Write { offset, data, fua }
}

#[test]
fn a_claim_is_served_only_if_the_log_has_its_known_record() {
    let mut scene = Scene::serving(small());
    let lease = take(&scene, 0, false).expect("granted");
    let _first = connect(&mut scene, 0, &lease);
    let known_in = |report: &Status| report.write_leases.first()?.known_record;
    let report = await_report(&mut scene, 0, "a record", |r| known_in(r).is_some());
    let known = known_in(&report).expect("a record");
    let mut lost = known;
    lost.seq += 1000;
    let naming = |record: lease::KnownRecord| {
        let mut named = lease.clone();
        named.export = record.added_to(&lease.export);
        named
    };
    let refused = refusal(&mut scene, 0, &naming(lost));
    assert!(
        matches!(&refused, OpenError::Ended(why) if why.contains("snapshot")),
        "{refused}"
    );
    connect(&mut scene, 0, &naming(known));
}

#[test]
fn an_old_write_that_is_held_back_never_lands_after_a_newer_one() {
    let mut scene = Scene::serving(small());
    let lease = take(&scene, 0, false).expect("granted");
    let mut reader = scene.open(0, "db");

    // The last byte of the old write is still on its way.
    let socket = scene.cluster.nbd_socket(0);
    let opened = settle(&mut scene, || {
        claim::open_local(&socket, &lease.export, BOUND)
    });
    let mut old = opened.expect("served").stream;
    let mut bytes = Vec::new();
    let request = write_of(0, &[1; BLOCK]);
    Pipeline::new().submit(&request, &mut bytes).expect("valid");
    let last = bytes.pop().expect("a payload");
    old.write_all(&bytes).expect("sent");
    await_owner(&mut scene, 0, true);
    let mut new = connect(&mut scene, 0, &lease);
    new.write_at(0, &[2; BLOCK], true).expect("written");
    // This fails if the server has closed the socket, as it must.
    let _ = old.write_all(&[last]);
    old.set_read_timeout(Some(BOUND)).expect("set");
    match old.read(&mut [0]) {
        Ok(bytes) => assert_eq!(bytes, 0, "the old write was answered"),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
    assert_eq!(block(&mut reader, 0), [2; BLOCK]);

    // During a hold, the old writes wait in the core, in the server's buffer and in the socket.
    let mut old = new;
    scene.cluster.expect_done(0, &["suspend-io"]).expect("held");
    for sector in 0..160 {
        old.submit(&write_of(sector * 512, &[3; 512]))
            .expect("sent");
    }
    await_report(&mut scene, 0, "the core has old writes", |report| {
        report.limits.requests >= Some(100)
    });
    let mut new = connect(&mut scene, 0, &lease);
    new.submit(&write_of(0, &[4; BLOCK])).expect("sent");
    let resumed = scene.cluster.ctl(0, &["resume-io"], BOUND);
    resumed.expect("replctl runs");
    assert!(new.wait().expect("answered").result.is_ok());
    assert!(old.wait().is_err(), "an old write was answered");
    assert_eq!(block(&mut reader, 0), [4; BLOCK]);
    for number in 1..20 {
        assert_eq!(block(&mut reader, number), [0; BLOCK], "block {number}");
    }
    await_report(&mut scene, 0, "the dropped requests are freed", |report| {
        report.limits.requests == Some(0)
    });
}

#[test]
fn a_claim_outlives_its_server_until_another_client_writes_or_a_fence_ends_it() {
    let mut scene = Scene::serving(small());
    let first = take(&scene, 0, false).expect("granted");
    let mut owner = connect(&mut scene, 0, &first);
    owner.write_at(0, &[1; BLOCK], true).expect("written");
    let status = scene.cluster.expect_done(0, &["status"]).expect("a status");
    let line = format!("db: write lease {} of pbx-a, connected", first.number);
    assert!(status.stdout.contains(&line), "{}", status.stdout);
    scene.cluster.kill(0).expect("killed");
    scene.cluster.start(0).expect("it starts again");
    let early = claim::open_local(&scene.cluster.nbd_socket(0), &first.export, BOUND);
    assert!(matches!(early, Err(OpenError::NotNow(_))), "{early:?}");
    scene.promote(0);
    assert_eq!(block(&mut connect(&mut scene, 0, &first), 0), [1; BLOCK]);

    await_owner(&mut scene, 0, false);
    let restore = scene.open(0, "db").write_at(0, &[2; BLOCK], true);
    restore.expect("a plain client writes");
    assert!(matches!(
        refusal(&mut scene, 0, &first),
        OpenError::Ended(_)
    ));

    let second = take(&scene, 0, false).expect("granted");
    assert!(second.number > first.number);
    // A late detach of the first device does not end the second lease.
    lease::release(&mut admin(&scene, 0), &first.export, BOUND).expect("over already");
    drop(connect(&mut scene, 0, &second));
    scene.cluster.terminate(0).expect("stopped");
    let dump = scene.cluster.expect_done(0, &["dump"]).expect("a dump");
    let line = format!("write lease  {} on db, of pbx-a", second.number);
    assert!(dump.stdout.contains(&line), "{}", dump.stdout);
    assert_eq!(fence(&scene, 1, &["fence", "pbx-a"]).0, 0);
    scene.promote(1);
    assert!(matches!(
        refusal(&mut scene, 1, &second),
        OpenError::Ended(_)
    ));

    let third = take(&scene, 1, false).expect("granted");
    scene.await_caught_up(2, 1);
    for node in [1, 2] {
        scene.cluster.kill(node).expect("killed");
    }
    scene.cluster.start(1).expect("it starts again");
    let forced = scene.ctl_with_input(1, &["promote", "--force"], "pbx\n");
    assert_eq!(forced.0, 0, "{}", forced.1);
    let refused = refusal(&mut scene, 1, &third);
    assert!(matches!(refused, OpenError::OtherHistory(_)), "{refused}");
}

#[test]
fn an_owner_follows_the_primary_over_tls_and_keeps_other_hosts_out() {
    let mut scene = Scene::configured(small());
    let (port, file) = (Port::reserve().expect("a port"), scene.cluster.config());
    let listen = format!(
        "name = \"pbx-b\"\nnbd_listen = \"127.0.0.1:{}\"",
        port.number()
    );
    let text = std::fs::read_to_string(file).expect("readable");
    std::fs::write(file, text.replace("name = \"pbx-b\"", &listen)).expect("written");
    scene
        .cluster
        .expect_done(0, &["certs", "new"])
        .expect("a secret");
    scene.cluster.create_and_start().expect("started");
    scene.promote(0);
    let first = take(&scene, 0, false).expect("granted");
    scene.cluster.expect_done(0, &["demote"]).expect("demoted");
    scene.promote(1);

    let (config, a, b) = (config(&scene), node(&scene, 0), node(&scene, 1));
    let identity = Identity::load(&config, &a).expect("loaded");
    let open = |identity, lease: &Lease| claim::open_remote(&b, identity, &lease.export, BOUND);
    let opened = settle(&mut scene, || open(identity.as_ref(), &first));
    let mut owner = opened.expect("served");
    assert_eq!(owner.details.size_bytes, small().volumes[0].1);
    await_owner(&mut scene, 1, true);
    // A client without a certificate cannot displace the owner, even with its claim.
    assert!(matches!(open(None, &first), Err(OpenError::NotNow(_))));
    let Err(LeaseError::Refused(held)) = take(&scene, 1, false) else {
        panic!("the lease was taken from a connected owner");
    };
    assert_eq!(held.code, ExitCode::InUse);
    assert!(
        held.message.contains("on pbx-a, which is connected"),
        "{held}"
    );
    let (mut pipeline, mut bytes) = (Pipeline::new(), Vec::new());
    let request = write_of(0, &[1; BLOCK]);
    pipeline.submit(&request, &mut bytes).expect("valid");
    owner.stream.write_all(&bytes).expect("sent");
    let mut reply = [0; repl_nbd::SIMPLE_REPLY_BYTES];
    owner.stream.read_exact(&mut reply).expect("answered");
    assert_eq!(block(&mut scene.open(1, "db"), 0), [1; BLOCK]);

    // Another data node's host may release a lease, but not take one.
    let remotely = |scene: &mut Scene, call: &dyn Fn(&mut Admin) -> Result<(), LeaseError>| {
        let answered = scene.cluster.wait("pbx-b answers", BOUND, |_| {
            let admin = Admin::connect_remote(&config, &a, &b).map_err(LeaseError::Client);
            Ok(match admin.and_then(|mut admin| call(&mut admin)) {
                Err(LeaseError::Client(late)) => Err(late.to_string()),
                answer => Ok(answer),
            })
        });
        answered.expect("an answer")
    };
    let taken = remotely(&mut scene, &|admin| {
        lease::take(admin, "db", true, BOUND).map(drop)
    });
    assert!(matches!(taken, Err(LeaseError::Refused(_))), "{taken:?}");
    let second = take(&scene, 1, true).expect("taken over");
    let socket = owner.stream.socket();
    socket.set_read_timeout(Some(BOUND)).expect("set");
    assert_eq!(owner.stream.read(&mut reply).expect("closed"), 0);
    let refused = settle(&mut scene, || open(identity.as_ref(), &first));
    assert!(matches!(refused, Err(OpenError::Ended(_))), "{refused:?}");
    let released = remotely(&mut scene, &|admin| {
        lease::release(admin, &second.export, BOUND)
    });
    released.expect("released");
    assert!(matches!(
        refusal(&mut scene, 1, &second),
        OpenError::Ended(_)
    ));
}

#[test]
fn self_fencing_refuses_a_claim_even_after_the_majority_has_returned() {
    let mut scene = Scene::serving(Spec {
        policy: format!("{MEMORY}lease_ms = 3000\ndisconnect_clients_after_ms = 1000\n"),
        ..small()
    });
    let lease = take(&scene, 0, false).expect("granted");
    let mut owner = connect(&mut scene, 0, &lease);
    await_owner(&mut scene, 0, true);
    for node in [1, 2] {
        scene.cluster.freeze(node).expect("frozen");
    }
    assert!(owner.write_at(0, &[1; BLOCK], true).is_err());
    for node in [1, 2] {
        scene.cluster.thaw(node).expect("thawed");
    }
    let taken = scene
        .cluster
        .wait("the node serves again", BOUND, |cluster| {
            let socket = cluster.nbd_socket(0);
            Ok(claim::open_local(&socket, "db", BOUND).map_err(|error| error.to_string()))
        });
    drop(taken.expect("it serves"));
    let refused = refusal(&mut scene, 0, &lease);
    assert!(matches!(refused, OpenError::SelfFenced(_)), "{refused}");
}

#[test]
fn bad_requests_and_claims_are_refused_with_the_reason() {
    let mut scene = Scene::serving(small());
    let refused =
        |at, volume| match lease::take(&mut admin(&scene, at), volume, false, Duration::MAX) {
            Err(LeaseError::Refused(error)) => error,
            other => panic!("{other:?}"),
        };
    for volume in ["", "none", "db@"] {
        assert_eq!(refused(0, volume).code, ExitCode::Usage, "{volume:?}");
    }
    for export in ["db@", "db@1.2.3.4", "@", "db@@"] {
        let refusal = claim::open_local(&scene.cluster.nbd_socket(0), export, BOUND);
        let text = refusal.expect_err(export).to_string();
        assert!(text.contains("not the claim of a write lease"), "{text}");
        assert!(lease::release(&mut admin(&scene, 0), export, BOUND).is_err());
    }
    let mut lease = take(&scene, 0, false).expect("granted");
    for (from, to) in [("db@", "recordings@"), ("recordings@", "none@")] {
        lease.export = lease.export.replace(from, to);
        let refused = refusal(&mut scene, 0, &lease);
        assert!(matches!(refused, OpenError::Ended(_)), "{refused}");
    }
}
