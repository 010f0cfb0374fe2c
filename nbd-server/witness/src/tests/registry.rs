//! The clusters of one witness, their files, and the limit on unidentified connections.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use repl_cluster::admin::hello;
use repl_cluster::admin::roster::Roster;
use repl_cluster::witness::enrolment::Enrolment;
use replicator::types::{NODES_MAX, NodeId};
use rustls::RootCertStore;

use super::*;
use crate::cluster::Cluster;
use crate::registry::Registry;

struct Witness {
    registry: Rc<Registry>,
    dir: tempfile::TempDir,
}

/// Runs a test with an empty witness.
fn with_witness(test: impl AsyncFnOnce(Witness)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    tokio::task::LocalSet::new().block_on(&runtime.unwrap(), async {
        let dir = tempfile::tempdir().unwrap();
        let registry = Registry::open(dir.path().to_owned()).await.unwrap();
        test(Witness { registry, dir }).await;
    });
}

impl Witness {
    async fn add(&self, enrolment: Enrolment) -> Rc<Cluster> {
        let (id, is_new) = self.registry.add(enrolment).await.unwrap();
        assert!(is_new, "{id}");
        self.registry.served(&id).unwrap()
    }

    async fn restart(&mut self) {
        for cluster in self.registry.entries().into_values().flatten() {
            cluster.close().await;
        }
        self.registry = Registry::open(self.dir.path().to_owned()).await.unwrap();
    }

    fn file(&self, cluster: &Cluster, kind: &str) -> PathBuf {
        self.dir.path().join(format!("{}.{kind}", cluster.id))
    }

    /// Returns the id of the cluster that a host with this secret reaches.
    fn reached(&self, secret: &Secret, resource: &str, witness: &str) -> Option<String> {
        let mut config = Config::parse(Path::new("pbx.toml"), CONFIG).unwrap();
        config.resource = resource.into();
        let mut roots = RootCertStore::empty();
        roots
            .add(Authority::of(secret).unwrap().certificate().clone())
            .unwrap();
        let found = self
            .registry
            .find(&hello::between(&config, "a", witness), &roots.subjects());
        found.map(|(cluster, _)| cluster.id.clone())
    }

    async fn change_roster(
        &self,
        cluster: &Rc<Cluster>,
        change: impl FnOnce(&mut Roster),
    ) -> Result<(), String> {
        let mut roster = cluster.enrolment.borrow().roster.clone();
        change(&mut roster);
        self.registry.set_roster(Rc::clone(cluster), roster).await
    }
}

fn secrets<const N: usize>() -> [Secret; N] {
    [(); N].map(|()| Secret::generate().unwrap())
}

fn issued(text: &str, secrets: &[&Secret]) -> Enrolment {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::parse(&dir.path().join("pbx.toml"), text).unwrap();
    let lines = Vec::from_iter(secrets.iter().map(|secret| secret.text()));
    std::fs::write(config.secret_file("a"), lines.join("\n")).unwrap();
    Enrolment::issue(&config, &config.nodes[0], &config.nodes[1]).unwrap()
}

#[test]
fn a_cluster_is_its_authority_its_resource_and_its_witness_s_name() {
    with_witness(async |witness| {
        let [one, two, stranger] = secrets();
        let other_resource = issued(&CONFIG.replace("\"pbx\"", "\"pbx2\""), &[&one]);
        let mut ids = Vec::new();
        for enrolment in [enrolled(&one), other_resource, enrolled(&two)] {
            ids.push(Some(witness.add(enrolment).await.id.clone()));
        }
        let hosts = [(&one, "pbx"), (&one, "pbx2"), (&two, "pbx")];
        assert_eq!(
            ids,
            hosts.map(|(secret, resource)| witness.reached(secret, resource, "w"))
        );
        assert_eq!(witness.reached(&two, "pbx2", "w"), None);
        assert_eq!(witness.reached(&stranger, "pbx", "w"), None);
        assert_eq!(witness.reached(&one, "pbx", "x"), None);

        let renamed = issued(&CONFIG.replace("\"w\"", "\"x\""), &[&one]);
        assert!(
            witness
                .registry
                .add(renamed)
                .await
                .unwrap_err()
                .contains("is served as w")
        );
        assert_eq!(witness.registry.entries().len(), 3);
    });
}

#[test]
fn a_second_enrolment_keeps_the_votes_the_label_and_the_roles() {
    with_witness(async |witness| {
        let [secret] = secrets();
        let cluster = witness
            .add(Enrolment {
                label: "Miller".into(),
                ..enrolled(&secret)
            })
            .await;
        let state = || std::fs::read(witness.file(&cluster, "state")).unwrap();
        witness
            .change_roster(&cluster, |r| r.witnesses.extend(["b".into()]))
            .await
            .unwrap();
        let (before, roster) = (state(), cluster.enrolment.borrow().roster.clone());

        let mut old = enrolled(&secret);
        old.roster.data_nodes.insert("b".into());
        assert_eq!(
            witness.registry.add(old.clone()).await,
            Ok((cluster.id.clone(), false))
        );
        let label = "Miller".into();
        assert_eq!(
            *cluster.enrolment.borrow(),
            Enrolment {
                label,
                roster,
                ..old
            }
        );
        assert!(state() == before);
    });
}

#[test]
fn every_change_outlives_a_restart_and_a_damaged_cluster_stops_no_other() {
    with_witness(async |mut witness| {
        let [old, new] = secrets();
        let (cluster, damaged) = (
            witness.add(enrolled(&old)).await,
            witness.add(enrolment()).await,
        );
        let id = cluster.id.clone();
        witness
            .registry
            .renew(Rc::clone(&cluster), enrolled(&new))
            .await
            .unwrap();
        witness
            .change_roster(&cluster, |roster| roster.lease_ms = 4321)
            .await
            .unwrap();
        assert_eq!(
            witness.registry.longest_lease(),
            Duration::from_millis(4321)
        );
        witness.restart().await;
        witness
            .registry
            .label(id.clone(), "Miller".into())
            .await
            .unwrap();
        std::fs::write(witness.file(&damaged, "toml"), "resource =").unwrap();
        witness.restart().await;

        assert!(witness.registry.entries()[&damaged.id].is_err());
        let kept = witness
            .registry
            .served(&id)
            .unwrap()
            .enrolment
            .borrow()
            .clone();
        assert_eq!(
            (kept.label.as_str(), kept.roster.lease_ms),
            ("Miller", 4321)
        );
        assert_eq!(
            [&old, &new].map(|s| witness.reached(s, "pbx", "w")),
            [None, Some(id)]
        );
    });
}

#[test]
fn a_change_that_cannot_be_saved_does_not_take_effect() {
    with_witness(async |witness| {
        let [old, new] = secrets();
        let cluster = witness.add(enrolled(&old)).await;
        let (before, file) = (
            cluster.enrolment.borrow().clone(),
            witness.file(&cluster, "toml"),
        );
        std::fs::remove_file(&file).unwrap();
        std::fs::create_dir(&file).unwrap();
        // More failures than a cluster may have changes in the queue.
        for _ in 0..=NODES_MAX {
            let changed = witness
                .change_roster(&cluster, |roster| roster.lease_ms = 4321)
                .await;
            assert!(changed.unwrap_err().contains("cannot write"));
        }
        assert!(
            witness
                .registry
                .label(cluster.id.clone(), "Miller".into())
                .await
                .is_err()
        );
        assert!(
            witness
                .registry
                .renew(Rc::clone(&cluster), enrolled(&new))
                .await
                .is_err()
        );
        assert_eq!(*cluster.enrolment.borrow(), before);
        assert_eq!(
            [&old, &new].map(|s| witness.reached(s, "pbx", "w").is_some()),
            [true, false]
        );
    });
}

#[test]
fn a_removed_cluster_leaves_nothing_and_its_old_connections_change_nothing() {
    with_witness(async |witness| {
        let [secret] = secrets();
        let (cluster, other) = (
            witness.add(enrolled(&secret)).await,
            witness.add(enrolment()).await,
        );
        let hang_ups = [&cluster, &other].map(|cluster| cluster.hang_ups());
        witness.registry.remove(cluster.id.clone()).await.unwrap();
        assert_eq!(hang_ups.map(|h| h.has_changed().unwrap()), [true, false]);
        assert!(
            witness
                .change_roster(&cluster, |roster| roster.lease_ms = 4321)
                .await
                .is_err()
        );
        assert_eq!(witness.reached(&secret, "pbx", "w"), None);
        for kind in ["state", "toml"] {
            assert_eq!(
                [&cluster, &other].map(|c| witness.file(c, kind).exists()),
                [false, true]
            );
        }
    });
}

#[test]
fn a_renewal_ends_connections_only_if_it_withdraws_an_authority() {
    with_witness(async |witness| {
        let [old, new] = secrets();
        let cluster = witness.add(enrolled(&old)).await;
        let renamed = CONFIG
            .replace("\"pbx\"", "\"pbx2\"")
            .replace("\"a\"", "\"b\"");
        for (secrets, withdraws) in [(&[&old, &new][..], false), (&[&new], true)] {
            let hang_ups = cluster.hang_ups();
            witness
                .registry
                .renew(Rc::clone(&cluster), issued(&renamed, secrets))
                .await
                .unwrap();
            assert_eq!(hang_ups.has_changed().unwrap(), withdraws);
        }
        // A host can renew only the certificates.
        assert_eq!(witness.reached(&new, "pbx", "w"), Some(cluster.id.clone()));
        assert_eq!(cluster.enrolment.borrow().roster, enrolment().roster);
    });
}

#[test]
fn a_renewal_cannot_take_the_authority_of_a_cluster_with_the_same_names() {
    with_witness(async |witness| {
        let [one, two] = secrets();
        let (first, second) = (
            witness.add(enrolled(&one)).await,
            witness.add(enrolled(&two)).await,
        );
        assert!(
            witness
                .registry
                .renew(first, issued(CONFIG, &[&one, &two]))
                .await
                .is_err()
        );
        assert_eq!(witness.reached(&two, "pbx", "w"), Some(second.id.clone()));
    });
}

#[test]
fn a_node_that_has_left_the_roster_is_forgotten_and_may_then_return_with_another_role() {
    with_witness(async |witness| {
        let cluster = witness.add(enrolment()).await;
        witness
            .change_roster(&cluster, |r| r.data_nodes.extend(["b".into()]))
            .await
            .unwrap();
        assert_eq!(
            ["b", "w", "c"].map(|name| cluster.peer(name).is_some()),
            [true, false, false]
        );
        cluster
            .sources
            .borrow_mut()
            .insert("b".into(), [127, 0, 0, 1].into());
        let as_witness = |roster: &mut Roster| {
            roster.data_nodes.remove("b");
            roster.witnesses.insert("b".into());
        };
        assert!(witness.change_roster(&cluster, as_witness).await.is_err());

        witness
            .change_roster(&cluster, |r| r.data_nodes.retain(|n| n != "b"))
            .await
            .unwrap();
        assert!(cluster.peer("b").is_none() && cluster.sources.borrow().is_empty());
        witness.change_roster(&cluster, as_witness).await.unwrap();
        assert!(
            cluster.view().is_none(),
            "the old core must not use the file any more"
        );
        assert!(
            witness
                .registry
                .served(&cluster.id)
                .unwrap()
                .peer("b")
                .is_some()
        );
    });
}

#[test]
fn a_copy_is_reported_only_while_it_keeps_dialling() {
    with_witness(async |witness| {
        let cluster = witness.add(enrolment()).await;
        for (seconds_ago, is_reported) in [(0, true), (31, false)] {
            let at = Instant::now() - Duration::from_secs(seconds_ago);
            cluster.refused_copy.set(Some((NodeId(1), at)));
            assert_eq!(seat::finding(&cluster).is_some(), is_reported);
        }
    });
}

#[test]
fn one_common_authority_is_enough_and_the_newest_announced_one_answers() {
    let [old, new, newer] = secrets();
    let trust = |secrets: &[&Secret]| issued(CONFIG, secrets).check().unwrap();
    let (both, next) = (trust(&[&old, &new]), trust(&[&new, &newer]));
    assert!(both.shares_an_authority(&next) && both.shares_a_subject(&next));
    assert!(!both.includes(&next) && !both.shares_an_authority(&trust(&[&newer])));
    let server = |announced: &[&Secret]| {
        let mut roots = RootCertStore::empty();
        for secret in announced {
            roots
                .add(Authority::of(secret).unwrap().certificate().clone())
                .unwrap();
        }
        std::sync::Arc::as_ptr(&both.server_for(&roots.subjects()).unwrap())
    };
    assert_eq!(server(&[&newer, &old, &new]), server(&[&new]));
    assert_ne!(server(&[&old]), server(&[&new]));
}

#[test]
fn a_handshake_may_take_the_longest_lease_of_all_clusters() {
    with_witness(async |witness| {
        for lease_ms in [2000, 4000, 3000] {
            let mut enrolment = enrolment();
            enrolment.roster.lease_ms = lease_ms;
            witness.add(enrolment).await;
        }
        assert_eq!(witness.registry.longest_lease(), Duration::from_secs(4));
    });
}

#[test]
fn a_contradicting_membership_is_not_blamed_on_the_disk() {
    use replicator::meta::config::{ClusterConfig, ConfigAt, Standing};
    use replicator::types::{Epoch, HistoryId, Incarnation, RecordId, ResourceUuid, Seq};
    use replicator::wire::frame::{Frame, Told};
    use replicator::wire::hello::FEATURE_LEVEL;

    with_witness(async |witness| {
        let cluster = witness.add(enrolment()).await;
        let numbers = cluster.node_list().translate(&cluster.node_list()).unwrap();
        let (conn, mut frames) =
            cluster.connect(cluster.peer("a").unwrap(), FEATURE_LEVEL, numbers);
        let Some(Frame::Report(mut report)) = frames.recv().await else {
            panic!("a connection begins with a report");
        };
        let incarnation = std::mem::replace(&mut report.incarnation, Incarnation(1));
        cluster.receive(conn, Frame::Report(report));
        for version in [1, 2] {
            assert_eq!(cluster.failure(), None);
            let own = Standing::full("w".try_into().unwrap(), incarnation, false);
            let config = ConfigAt {
                at: RecordId {
                    epoch: Epoch(1),
                    seq: Seq(1),
                },
                config: ClusterConfig {
                    version,
                    level: FEATURE_LEVEL,
                    nodes: [own].into_iter().collect(),
                },
            };
            let told = Told {
                uuid: ResourceUuid(1),
                history: HistoryId(1),
                config,
            };
            cluster.receive(conn, Frame::Config(Box::new(told)));
        }
        let failure = cluster.failure().unwrap();
        assert!(failure.contains("its disk is sound"), "{failure}");
    });
}

#[test]
fn a_burst_of_connections_does_not_exceed_the_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    use crate::greeting::{UNIDENTIFIED_MAX, accept};

    const BURST: usize = 2 * UNIDENTIFIED_MAX as usize;
    /// The connections that are evicted in one round of the scheduler, at most.
    const CLOSING_MAX: usize = 8;

    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max).unwrap();
    with_witness(async |witness| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(BURST as u32).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| std::net::TcpStream::connect(address).unwrap();
        let burst = Vec::from_iter((0..BURST).map(connect));
        let last_evicted = &burst[BURST - UNIDENTIFIED_MAX as usize - 1];
        last_evicted.set_nonblocking(true).unwrap();

        // The task of each open connection has a reference to the registry.
        let mut accepting = std::pin::pin!(accept(Rc::clone(&witness.registry), listener));
        let (idle, mut most) = (Rc::strong_count(&witness.registry), 0);
        let watched = std::future::poll_fn(|cx| {
            assert!(accepting.as_mut().poll(cx).is_pending());
            most = most.max(Rc::strong_count(&witness.registry) - idle);
            cx.waker().wake_by_ref();
            match last_evicted.peek(&mut [0]) {
                Ok(0) => std::task::Poll::Ready(()),
                _ => std::task::Poll::Pending,
            }
        });
        let bound = Duration::from_secs(60);
        tokio::time::timeout(bound, watched).await.unwrap();
        assert!(most <= UNIDENTIFIED_MAX as usize + CLOSING_MAX, "{most}");
    });
}
