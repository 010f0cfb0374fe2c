//! The comparison of the hosts, and each verb's answer to its results.

use crate::admin::Problem;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::admin::facts::topics::*;
use crate::admin::facts::{Facts, Topic, encode};
use crate::admin::{Advice, Code, Severity};
use crate::config::history::Digest;
use crate::manager::admin::inventory::{ServerTraits, Step};
use crate::manager::admin::service::Phase;

const SERVICE: &str =
    "[notify]\ncommand = '/n'\n[service]\nmount = { db = '/srv/pbx' }\naddress = '192.0.2.10/24'\n";
const ODBC: &str = "/etc/odbc.ini";

/// Returns a protected service on equal hosts.
fn equal(names: &str) -> Scene {
    let (mut scene, mut facts) = (Scene::with(names, SERVICE), Facts::default());
    let loaded = Loaded {
        has_backup: true,
        ..Loaded::of(&scene.config)
    };
    let storage_digest = loaded
        .service
        .as_ref()
        .map(|service| service.storage_digest);
    let sections = [("policy".to_owned(), 1)].into();
    facts.set(&LOADED, Ok(loaded));
    facts.set(
        &CONFIG_FILE,
        Ok(ConfigFile {
            sections,
            storage_digest,
            step: Step::Protected,
            ..ConfigFile::default()
        }),
    );
    facts.set(
        &SUPERVISOR,
        Ok(Some(Supervisor {
            storage_digest,
            probe_digest: None,
            has_provider: true,
            has_database_fault: false,
        })),
    );
    facts.set(&NOT_ENABLED, Ok(Vec::new()));
    facts.set(&OFFER, Ok(Vec::new()));
    facts.set(&ROOM, Ok(Vec::new()));
    facts.set(&FOOTPRINT, Ok(Default::default()));
    facts.set(&SHARES, Ok(["/spool/calls".to_owned()].into()));
    facts.set(
        &VERSIONS,
        Ok([("mariadbd".to_owned(), "10.11.6-MariaDB".to_owned())].into()),
    );
    for topic in [FILES, HOST_FILES, MEDIA] {
        facts.set(&topic, Ok([(ODBC.to_owned(), "1".to_owned())].into()));
    }
    for name in names.matches(['a', 'b', 'c']) {
        scene.report(name).facts = Some(facts.clone());
    }
    scene.report("a").service.get_or_insert_default().phase = Some(Phase::Running);
    scene
}

#[test]
fn stores_that_can_outgrow_their_disk_are_a_notice_and_an_older_host_is_not_compared() {
    use crate::admin::room::Outgrown;
    use crate::admin::verdict::rules::{Host, compare};

    let config = crate::fixtures::Site::new("a").config;
    let about_room = |facts: &Facts| {
        let node = &config.nodes[0];
        let mut found = compare(&config, &[Host { node, facts }], None);
        found.retain(|cause| cause.text.contains("stores"));
        assert!(
            found
                .iter()
                .all(|cause| cause.harm == super::super::harm::Harm::Unknown)
        );
        Vec::from_iter(found.into_iter().map(|cause| cause.code.name()))
    };
    let mut facts = Facts::default();
    assert_eq!(about_room(&facts), ["not-compared"]);
    facts.set(&ROOM, Ok(Vec::new()));
    assert_eq!(about_room(&facts), [""; 0]);
    let both = [
        Outgrown::FileSystem("/db.img".into()),
        Outgrown::Pool("vg/pool".into()),
    ];
    facts.set(&ROOM, Ok(both.into()));
    assert_eq!(about_room(&facts), ["little-space", "thin-pool"]);
}

fn edit<T: Serialize + DeserializeOwned, R>(
    facts: &mut Facts,
    topic: Topic<T>,
    change: impl FnOnce(&mut T) -> R,
) {
    let mut value = facts.get(&topic).unwrap();
    change(&mut value);
    facts.set(&topic, Ok(value));
}

fn put(facts: &mut Facts, topic: Topic<Entries>, key: &str, value: &str) {
    edit(facts, topic, |entries| {
        entries.insert(key.into(), value.into())
    });
}

fn compared(facts: &mut Facts, severity: Severity) {
    edit(facts, FOOTPRINT, |report| {
        report.model = Some("a".into());
        report
            .differences
            .push(Problem::new(Code::OtherSettings, severity, "/opt/odd").fix("copy it"));
    });
}

fn service(facts: &mut Facts, change: fn(&mut LoadedService)) {
    edit(facts, LOADED, |loaded| loaded.service.as_mut().map(change));
}

fn facts_of<'a>(scene: &'a mut Scene, name: &str) -> &'a mut Facts {
    scene.report(name).facts.as_mut().unwrap()
}

/// Returns the health, the answers of `can-stop`, `move` and `drill`, and the standby's handicap.
fn answers(verdict: &Judgement) -> String {
    let stop = match verdict.stop_of("a") {
        Stopping::Safe(_) => "yes",
        Stopping::Degrades(_) => "warns",
        _ => "no",
    };
    assert_eq!(
        stop == "no",
        verdict.summary.contains("no other node can take over")
    );
    let moves = match (verdict.move_to("b"), verdict.warnings_of_move("b").next()) {
        (Err(_), _) => "no",
        (_, Some(_)) => "warns",
        _ => "yes",
    };
    let drill = if verdict.causes.iter().any(Problem::fails_drill) {
        "no"
    } else {
        "yes"
    };
    format!(
        "{} {stop} {moves} {drill} {}",
        verdict.health,
        verdict.handicap_of("b").unwrap()
    )
}

#[test]
fn a_finding_about_the_offer_blocks_no_stop_and_no_move() {
    let found = |code| Ok(vec![Problem::warning(code, "5061").fix("fix")]);
    for (host, offer, expected, words) in [
        (
            "a",
            found(Code::NotOffered),
            "degraded yes yes no 0",
            "5061",
        ),
        (
            "b",
            found(Code::LastChoice),
            "degraded warns warns yes 1",
            "5061",
        ),
        (
            "a",
            found(Code::ServedCertificate),
            "degraded yes yes yes 0",
            "5061",
        ),
        (
            "b",
            Err("older".into()),
            "ok yes yes yes 0",
            "trunks of b are not compared",
        ),
    ] {
        let mut scene = equal("abw");
        facts_of(&mut scene, host).set(&OFFER, offer);
        let verdict = scene.verdict();
        assert_eq!(answers(&verdict), expected);
        assert!(verdict.text.contains(words), "{}", verdict.text);
    }
}

#[test]
fn each_difference_has_one_cause_and_the_answers_of_its_row() {
    type Change = fn(&mut Facts);
    let (notice, unattended) = ("ok yes yes yes 0", "degraded yes yes yes 0");
    let (drift, fails) = ("degraded warns warns yes 1", "degraded no no no 2");
    let cases: &[(Change, &str, &str)] = &[
        (|f| compared(f, Severity::Degraded), drift, "/opt/odd"),
        (|f| compared(f, Severity::Notice), notice, "/opt/odd"),
        (
            |f| {
                edit(f, FOOTPRINT, |report| {
                    report
                        .findings
                        .push(Problem::warning(Code::UnusedEdit, "pjsip.conf").fix("take it"))
                })
            },
            unattended,
            "pjsip.conf",
        ),
        (
            |f| put(f, FILES, ODBC, "2"),
            drift,
            "differ in /etc/odbc.ini,",
        ),
        (
            |f| put(f, FILES, "/x", "2"),
            drift,
            "/x (empty or missing on a)",
        ),
        (|f| edit(f, MEDIA, Entries::clear), drift, "missing on b"),
        (
            |f| put(f, HOST_FILES, "/etc/crontab", "2"),
            notice,
            "/etc/crontab",
        ),
        (
            |f| put(f, VERSIONS, "mariadbd", "10.11.9"),
            notice,
            "but 10.11.9 on b",
        ),
        (
            |f| put(f, VERSIONS, "mariadbd", "10.5.6"),
            fails,
            "cannot open the database",
        ),
        (
            |f| put(f, VERSIONS, "mariadbd", "11.4.2"),
            "degraded no no no 2",
            "upgrade MariaDB on a",
        ),
        (
            |f| edit(f, SHARES, |all| all.clear()),
            drift,
            "but b has none",
        ),
        (
            |f| edit(f, LOADED, |l| l.has_notify = Some(false)),
            unattended,
            "b has no [notify]",
        ),
        (
            |f| edit(f, LOADED, |l| l.has_backup = false),
            unattended,
            "b has no [backup]",
        ),
        (
            |f| edit(f, NOT_ENABLED, |all| all.push("u".into())),
            unattended,
            "at boot",
        ),
        (
            |f| edit(f, CONFIG_FILE, |c| c.sections.insert("web".into(), 1)),
            notice,
            "differ in: web",
        ),
        (
            |f| edit(f, CONFIG_FILE, |c| c.not_loaded.insert("[tls]".into())),
            notice,
            "has not loaded",
        ),
        (
            |f| edit(f, CONFIG_FILE, |c| c.storage_digest = None),
            fails,
            "cannot take over",
        ),
        (
            |f| edit(f, SUPERVISOR, |s| s.as_mut().unwrap().storage_digest = None),
            fails,
            "old files",
        ),
        (
            |f| edit(f, SUPERVISOR, |s| s.as_mut().unwrap().has_provider = false),
            fails,
            "no provider",
        ),
        (
            |f| service(f, |s| s.addresses.clear()),
            fails,
            "another address",
        ),
        (
            |f| {
                service(f, |s| {
                    s.addresses
                        .extend(["::2".parse::<std::net::IpAddr>().unwrap()])
                })
            },
            "degraded warns no no 1",
            "another address",
        ),
        (
            |f| service(f, |s| s.units.extend(["u".to_owned()])),
            drift,
            "other units",
        ),
        (
            |f| service(f, |s| s.probe_digest ^= 1),
            "degraded warns no no 1",
            "another probe",
        ),
        (
            |f| f.set(&FILES, Err("denied".into())),
            notice,
            "local files of b are not compared: denied",
        ),
        (
            |f| f.insert(FILES.name, Duration::from_secs(100), encode(f.get(&FILES))),
            notice,
            "hangs",
        ),
        (
            |f| *f = Facts::default(),
            notice,
            "not compared: its version",
        ),
    ];
    assert_eq!(equal("abw").codes(), [""; 0]);
    for (change, expected, words) in cases {
        let mut scene = equal("abw");
        change(facts_of(&mut scene, "b"));
        let verdict = scene.verdict();
        assert!(
            verdict.causes.len() == 1 && verdict.text.contains(words),
            "{words}: {}",
            verdict.text
        );
        assert_eq!(answers(&verdict), *expected, "{words}");
        assert!(verdict.stop_of("b").is_allowed());
        // The last host tries in any case, and keeps its handicap.
        scene.kill("a");
        let verdict = scene.verdict();
        assert!(verdict.move_to("b").is_ok() && fitness::is_ready(scene.report("b")));
        assert_eq!(verdict.handicap_of("b"), None);
    }
}

#[test]
fn a_host_without_alerts_is_named_once_whatever_its_role() {
    let mut scene = equal("abc");
    edit(facts_of(&mut scene, "a"), LOADED, |loaded| {
        loaded.has_notify = Some(false)
    });
    assert_eq!(scene.commands(), ["b# replctl adjust --all"]);
}

#[test]
fn a_primary_that_is_not_set_up_for_the_service_is_an_outage() {
    let mut scene = equal("abw");
    let facts = facts_of(&mut scene, "a");
    edit(facts, CONFIG_FILE, |file| file.step = Step::Idle);
    edit(facts, LOADED, |loaded| loaded.service = None);
    scene.report("a").service = None;
    scene.report("b").service.get_or_insert_default().phase = Some(Phase::Stopped);
    let verdict = scene.verdict();
    assert_eq!(verdict.health, Health::Down);
    let head = "a serves the disk, but the service does not answer";
    assert!(verdict.summary.starts_with(head), "{}", verdict.summary);
    assert!(verdict.has_auto_failover);
    assert_eq!(scene.commands()[0], "a# replctl demote");
}

#[test]
fn an_unfinished_revert_has_one_command_and_shows_the_outage() {
    for (host, health) in [("a", Health::Down), ("b", Health::Degraded)] {
        let mut scene = equal("abw");
        let mut facts = facts_of(&mut scene, host).clone();
        edit(&mut facts, CONFIG_FILE, |file| {
            (file.step, file.storage_digest) = (Step::Leaving, None);
            file.not_loaded.insert("[service]".into())
        });
        let finish = Advice::replctl(&scene.config, host, "finish it", "protect --revert --yes");
        let unfinished = Problem::warning(Code::Unprotected, "unfinished");
        let stopped = faults::no_auto_failover(Severity::Degraded, "pbx", host, host == "a");
        scene.finds(host, stopped);
        scene.report(host).findings.push(unfinished.with([finish]));
        (scene.report(host).facts, scene.config.service) = (Some(facts), None);
        assert_eq!(
            scene.commands(),
            [format!("{host}# replctl protect --revert --yes")]
        );
        assert_eq!(scene.verdict().health, health);
    }
}

#[test]
fn a_standby_that_has_left_names_the_rest_of_the_revert() {
    for (protected_in_epoch, is_reverting) in [(None, true), (Some(3), true), (Some(4), false)] {
        let mut scene = equal("abw");
        edit(facts_of(&mut scene, "a"), CONFIG_FILE, |file| {
            file.protected_in_epoch = protected_in_epoch
        });
        edit(facts_of(&mut scene, "b"), CONFIG_FILE, |file| {
            (file.step, file.storage_digest, file.left_in_epoch) = (Step::Idle, None, Some(3))
        });
        let text = &scene.verdict().causes[0].text;
        assert_eq!(text.ends_with("and last on a"), is_reverting, "{text}");
        assert_eq!(scene.commands(), ["b# replctl protect --yes"]);
    }
}

#[test]
fn a_standby_without_the_section_for_a_failover_is_no_successor() {
    let mut scene = equal("abw");
    for name in ["a", "b"] {
        edit(facts_of(&mut scene, name), LOADED, |loaded| {
            loaded.service = None
        });
        edit(facts_of(&mut scene, name), CONFIG_FILE, |file| {
            file.storage_digest = None
        });
    }
    facts_of(&mut scene, "b").set(&SUPERVISOR, Ok(None));
    assert!(scene.verdict().stop_of("a").is_allowed());
    edit(facts_of(&mut scene, "a"), CONFIG_FILE, |file| {
        file.sections.insert("failover".into(), 1)
    });
    assert_eq!(answers(&scene.verdict()), "degraded no no no 2");
}

#[test]
fn a_copy_of_files_names_its_loss_and_quotes_their_paths() {
    let mut scene = equal("abw");
    for path in [ODBC, "/a; b", "--delete"] {
        put(facts_of(&mut scene, "b"), FILES, path, "2");
    }
    let expected = [
        "!a# rsync -acR /etc/odbc.ini 127.0.0.1:/",
        "!b# rsync -acR '/a; b' /etc/odbc.ini 127.0.0.1:/",
    ];
    assert_eq!(scene.commands(), expected);
    assert!(
        scene.verdict().causes[0].advice[2]
            .text
            .contains("reload the servers on a")
    );
    put(facts_of(&mut scene, "a"), MEDIA, "/sounds/", "1");
    assert!(scene.commands()[2].starts_with("a# rsync --dry-run"));
}

#[test]
fn a_host_with_another_secret_calls_nobody_down() {
    for names in ["abx", "abw", "abc"] {
        let mut scene = Scene::with(names, SERVICE);
        names
            .matches(|name| name != 'b')
            .for_each(|name| scene.refuse(name, "b"));
        scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
        let verdict = scene.verdict();
        assert!(
            verdict.summary.starts_with("this host is locked out")
                && !verdict.text.contains("down")
        );
        assert_eq!((verdict.health, verdict.serves), (Health::Down, None));
        assert_eq!(scene.commands()[0], "a# replctl certs new");
        assert!(
            scene
                .commands()
                .iter()
                .all(|line| line.ends_with("certs new"))
        );
    }
    let mut scene = Scene::with("abx", SERVICE);
    scene.refuse("b", "a");
    assert!(
        scene
            .verdict()
            .summary
            .ends_with("b is refusing connections")
    );
    assert_eq!(scene.commands(), ["a# replctl certs new"]);
    // The other host may have the stolen secret.
    scene.kill("x");
    scene.ails("a", Health::Down, Ailment::NoMajority, "no majority");
    assert_eq!(scene.commands(), ["x# systemctl start repl-witness"]);
}

#[test]
fn a_path_that_only_one_host_skips_is_no_difference() {
    let mut scene = equal("abw");
    edit(facts_of(&mut scene, "a"), FILES, Entries::clear);
    service(facts_of(&mut scene, "a"), |s| {
        s.skipped.extend([ODBC.into()])
    });
    assert_eq!(scene.codes(), [""; 0]);
}

#[test]
fn an_edited_address_bars_a_move_until_the_service_is_stopped() {
    let mut scene = equal("abw");
    edit(facts_of(&mut scene, "b"), CONFIG_FILE, |file| {
        file.service_keys.insert("address".into(), 1)
    });
    assert!(scene.verdict().move_to("b").is_err());
    scene.report("a").service.get_or_insert_default().phase = Some(Phase::Stopped);
    assert!(scene.verdict().move_to("b").is_ok());
}

#[test]
fn a_database_counts_with_the_release_that_runs() {
    let mut scene = equal("abw");
    put(
        facts_of(&mut scene, "a"),
        VERSIONS,
        "mariadbd (running)",
        "10.11.3",
    );
    assert_eq!(scene.codes(), [""; 0]);
    put(
        facts_of(&mut scene, "a"),
        VERSIONS,
        "mariadbd (running)",
        "10.5.3",
    );
    assert_eq!(answers(&scene.verdict()), "degraded no no no 2");
    assert!(scene.verdict().text.contains("restart MariaDB on a"));
}

#[test]
fn a_database_that_does_not_start_may_return_to_the_older_release() {
    let mut scene = equal("abw");
    put(facts_of(&mut scene, "b"), VERSIONS, "mariadbd", "10.5.3");
    edit(facts_of(&mut scene, "a"), SUPERVISOR, |s| {
        s.as_mut().unwrap().has_database_fault = true
    });
    put(facts_of(&mut scene, "b"), FILES, "/etc/my.cnf", "2");
    assert_eq!(scene.commands(), ["!b# replctl move b"]);
    assert!(scene.verdict().move_to("b").is_ok());
}

#[test]
fn a_server_is_compared_only_between_hosts_that_have_its_profile() {
    let mysql = |version: &str, checksum: &str| {
        Some(ServerTraits {
            versions: [("mysqld".into(), version.into())].into(),
            files: [("/etc/mysqld.cnf".into(), checksum.into())].into(),
        })
    };
    let set = |scene: &mut Scene, host, server| {
        facts_of(scene, host).set(&SERVERS, Ok([("MySQL".into(), server)].into()));
    };
    let mut scene = equal("abw");
    set(&mut scene, "a", None);
    assert_eq!(scene.codes(), [""; 0]);
    set(&mut scene, "a", mysql("8.0.36", "1"));
    assert_eq!(answers(&scene.verdict()), "ok yes yes yes 0");
    assert!(scene.codes().concat().contains("not-compared"));
    for (standby, expected, text) in [
        (mysql("8.0.40", "1"), "ok yes yes yes 0", ""),
        (mysql("8.0.36", "2"), "degraded", "/etc/mysqld.cnf"),
        (mysql("8.4.2", "1"), "degraded no no no", "upgrade MySQL"),
        (mysql("8.0.30", "1"), "degraded no no no", "cannot open"),
        (None, "degraded no no no", "another server on b"),
    ] {
        set(&mut scene, "b", standby);
        let verdict = scene.verdict();
        assert!(answers(&verdict).starts_with(expected), "{text}");
        assert!(verdict.text.contains(text), "{}", verdict.text);
    }
}

#[test]
fn postgres_needs_the_release_of_its_server_and_any_client() {
    let (fine, fails) = ("ok yes yes yes 0", "degraded no no no 2");
    for (server, expected) in [
        ("15.9", fine),
        ("16.1", fails),
        ("14.1", fails),
        (NOT_INSTALLED, fails),
    ] {
        let mut scene = equal("abw");
        for (host, server, client) in [("a", "15.8", "15.8"), ("b", server, "17.0")] {
            put(facts_of(&mut scene, host), VERSIONS, "postgres", server);
            put(facts_of(&mut scene, host), VERSIONS, "psql", client);
        }
        assert_eq!(answers(&scene.verdict()), expected, "{server}");
    }
}

#[test]
fn a_missed_change_comes_from_the_host_that_has_it_whatever_its_role() {
    for (newer, older) in [("a", "b"), ("b", "a")] {
        let mut scene = equal("abw");
        edit(facts_of(&mut scene, newer), CONFIG_FILE, |file| {
            file.history.push(Digest::of_sections(&file.sections));
            file.sections.insert("web".into(), 1);
            file.history.push(Digest::of_sections(&file.sections));
        });
        assert!(
            scene
                .verdict()
                .text
                .contains(&format!("{older} has missed"))
        );
        assert_eq!(scene.commands(), [format!("{newer}# replctl adjust --all")]);
    }
}

#[test]
fn a_key_that_differs_is_listed_once() {
    let mut scene = equal("abw");
    edit(facts_of(&mut scene, "b"), LOADED, |loaded| {
        loaded.has_notify = Some(false)
    });
    edit(facts_of(&mut scene, "a"), CONFIG_FILE, |file| {
        file.sections
            .extend(["notify", "service", "scrub"].map(|key| (key.to_owned(), 1)));
        file.service_keys.insert("probe".into(), 1);
        file.not_loaded.insert("[scrub]".into());
    });
    assert_eq!(scene.codes().len(), 3);
}

#[test]
fn a_host_with_only_a_copy_of_the_config_needs_protect() {
    let mut scene = equal("abw");
    edit(facts_of(&mut scene, "b"), CONFIG_FILE, |file| {
        file.step = Step::Idle
    });
    facts_of(&mut scene, "b").set(&SUPERVISOR, Ok(None));
    assert_eq!(scene.commands(), ["b# replctl protect --yes"]);
}

#[test]
fn a_primary_without_the_service_of_its_standby_is_not_ok() {
    let mut scene = equal("abw");
    let facts = facts_of(&mut scene, "a");
    edit(facts, CONFIG_FILE, |file| {
        (file.step, file.storage_digest) = (Step::Idle, None);
    });
    edit(facts, LOADED, |loaded| loaded.service = None);
    facts.set(&SUPERVISOR, Ok(None));
    (scene.report("a").service, scene.config.service) = (None, None);
    scene.config.failover = None;
    assert_eq!(scene.verdict().health, Health::Down);
    assert_eq!(
        scene.commands(),
        ["a# replctl demote", "a# replctl protect --yes"]
    );
}
