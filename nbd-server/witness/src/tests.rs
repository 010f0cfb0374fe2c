//! Enrolments and rosters. `integration/tests/cluster/repl_witness.rs` runs the program.

mod registry;

use std::path::Path;

use repl_cluster::config::Config;
use repl_cluster::tls::authority::{Authority, Validity, new_key};
use repl_cluster::tls::identity::CLOCKS_DIFFER;
use repl_cluster::tls::secret::Secret;
use repl_cluster::witness::enrolment::Enrolment;
use repl_cluster::witness::trust::Credential;

use super::*;

const CONFIG: &str = r#"resource = "pbx"
journal = { size = "16MiB" }
volume = [{ name = "db", size = "64MiB" }]
[[node]]
name = "a"
address = "10.0.0.1:7789"
data_dir = "/d"
run_dir = "/r"
[[node]]
name = "w"
address = "203.0.113.5:7789"
role = "witness"
daemon = "repl-witness"
"#;

fn enrolled(secret: &Secret) -> Enrolment {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::parse(&dir.path().join("pbx.toml"), CONFIG).unwrap();
    std::fs::write(config.secret_file("a"), secret.text()).unwrap();
    Enrolment::issue(&config, &config.nodes[0], &config.nodes[1]).unwrap()
}

fn enrolment() -> Enrolment {
    enrolled(&Secret::generate().unwrap())
}

#[test]
fn the_config_allows_one_repl_witness_and_no_settings_of_repld_for_it() {
    let parse = |text: &str| Config::parse(Path::new("pbx.toml"), text);
    assert!(parse(CONFIG).unwrap().nodes[1].runs_repl_witness());
    let second = CONFIG[CONFIG.rfind("[[node]]").unwrap()..]
        .replace('5', "6")
        .replace("\"w\"", "\"x\"");
    for (text, words) in [
        (
            CONFIG.replace("role = \"witness\"", ""),
            "role = \"witness\"",
        ),
        (
            CONFIG.replace("repl-witness", "qnetd"),
            "\"repld\" or \"repl-witness\"",
        ),
        (
            format!("{CONFIG}nbd_listen = \"0.0.0.0:1\""),
            "remove nbd_listen",
        ),
        (format!("{CONFIG}data_dir = \"/d\""), "remove data_dir"),
        (format!("{CONFIG}{second}"), "only one node"),
    ] {
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn only_a_witness_may_have_a_host_name() {
    let parse = |from, to| Config::parse(Path::new("pbx.toml"), &CONFIG.replace(from, to));
    let named = parse("203.0.113.5", "W.example").unwrap();
    assert_eq!(named.nodes[1].endpoint(), "w.example:7789");
    assert_ne!(
        named.digest(),
        parse("203.0.113.5", "x.example").unwrap().digest()
    );
    assert!(parse("10.0.0.1", "a.example").is_err());
    assert!(parse("203.0.113.5", "203.0.113.500").is_err());
}

#[test]
fn an_enrolment_survives_editors_and_has_no_secret() {
    let secret = Secret::generate().unwrap();
    let original = enrolled(&secret);
    let text = original.text();
    assert!(!text.contains(&secret.text()));
    let windows = format!("\u{feff}\r\n{}\r\n", text.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), windows.as_bytes(), &utf16] {
        let parsed = Enrolment::parse(bytes).unwrap();
        assert!(parsed.check().unwrap().includes(&original.check().unwrap()));
        assert_eq!(parsed.roster, original.roster);
    }
    for (bytes, cause) in [
        (&b"\n"[..], "it is empty"),
        (&[b'#'; 1 << 20], "larger than"),
        (CONFIG.as_bytes(), "no enrolment"),
        (&text.as_bytes()[..text.len() / 2], "no enrolment"),
    ] {
        let error = Enrolment::parse(bytes).unwrap_err();
        assert!(
            error.contains(cause) && !error.contains("PRIVATE"),
            "{error}"
        );
    }
}

#[test]
fn an_enrolment_cannot_claim_the_authority_of_another_cluster() {
    let (own, other) = (enrolment(), enrolment());
    let [mine, theirs] = [&own, &other].map(|e| e.credentials[0].clone());
    assert!(
        !own.check()
            .unwrap()
            .shares_a_subject(&other.check().unwrap())
    );
    let with_authority = |authority: String| Credential {
        authority,
        ..mine.clone()
    };
    for claim in [
        theirs.clone(),
        with_authority(theirs.authority.clone()),
        with_authority(mine.authority.clone() + &theirs.authority),
    ] {
        let mut forged = own.clone();
        forged.credentials.push(claim);
        assert!(forged.check().is_err());
    }
    let mut escaping = own;
    escaping.resource = "../pbx".to_owned();
    assert!(escaping.check().is_err());
}

#[test]
fn a_certificate_that_could_dial_data_nodes_is_refused() {
    let secret = Secret::generate().unwrap();
    let (mut enrolment, key) = (enrolled(&secret), new_key().unwrap());
    let validity = Validity::around(std::time::SystemTime::now(), CLOCKS_DIFFER);
    let of_node = Authority::of(&secret)
        .unwrap()
        .node("w", &[], &[], &key, validity);
    enrolment.credentials[0].certificate = of_node.unwrap().pem();
    enrolment.key = key.serialize_pem();
    assert!(enrolment.check().unwrap_err().contains("serverAuth"));
}

#[test]
fn nodes_keep_their_numbers_until_a_role_changes_or_the_numbers_run_out() {
    let roster = |data: &str, witnesses: &str| repl_cluster::admin::roster::Roster {
        lease_ms: 1000,
        data_nodes: data.chars().map(String::from).collect(),
        witnesses: witnesses.chars().map(String::from).collect(),
    };
    let first = roster("bc", "w").first_config("pbx", "w");
    let second = roster("ac", "w").next_config(&first).unwrap();
    assert_eq!(
        second
            .nodes
            .iter()
            .map(|name| name.as_str())
            .collect::<String>(),
        "wbca"
    );
    assert!(roster("ac", "bw").next_config(&second).is_none());
    assert!(roster("defgh", "w").next_config(&second).is_none());
    for invalid in [
        roster("ab", "x"),
        roster("aw", "w"),
        roster("", "w"),
        roster("a/", "w"),
    ] {
        assert!(invalid.check("w").is_err(), "{invalid:?}");
    }
}

#[test]
fn an_old_roster_cannot_remove_a_member() {
    let old = enrolment().roster;
    let mut known = old.clone();
    known.data_nodes.insert("admitted".to_owned());
    let members = ["admitted".to_owned(), "unlisted".to_owned()];
    assert_eq!(old.clone().keeping(&known, &members), known);
    assert_eq!(old.clone().keeping(&known, &[]), old);
}

#[test]
fn the_limits_of_an_enrolment_are_exact() {
    use replicator::types::NODES_MAX;

    use repl_cluster::config::LEASE_MS_RANGE;

    let good = enrolment();
    let passes = |change: &dyn Fn(&mut Enrolment)| {
        let mut changed = good.clone();
        change(&mut changed);
        changed.check().is_ok()
    };
    for (over, is_ok) in [(0, true), (1, false)] {
        let names = || (1..NODES_MAX + over).map(|n| format!("n{n}")).collect();
        assert_eq!(passes(&|e| e.roster.data_nodes = names()), is_ok);
        assert_eq!(passes(&|e| e.label = "\u{fc}".repeat(100 + over)), is_ok);
        assert_eq!(
            passes(&|e| e.credentials = vec![e.credentials[0].clone(); 4 + over]),
            is_ok
        );
        assert_eq!(
            passes(&|e| e.roster.lease_ms = LEASE_MS_RANGE.start() - over as u32),
            is_ok
        );
        assert_eq!(
            passes(&|e| e.roster.lease_ms = LEASE_MS_RANGE.end() + over as u32),
            is_ok
        );
    }
    assert!(!passes(&|e| e.label = "two\nlines".into()));
    assert!(!passes(&|e| e.credentials.clear()));
    // The certificate is that of w.
    assert!(!passes(
        &|e| (e.node, e.roster.witnesses) = ("x".into(), ["x".to_owned()].into())
    ));
}

#[test]
fn a_roster_keeps_witnesses_too_while_it_has_room_and_sees_both_changes_of_a_role() {
    let roster = |data: &str, witnesses: &str| repl_cluster::admin::roster::Roster {
        lease_ms: 1000,
        data_nodes: data.chars().map(String::from).collect(),
        witnesses: witnesses.chars().map(String::from).collect(),
    };
    let (known, members) = (roster("ab", "vw"), ["v", "b"].map(String::from));
    assert_eq!(roster("a", "w").keeping(&known, &members), known);
    assert_eq!(
        roster("acdefg", "w").keeping(&known, &members),
        roster("acdefg", "vw")
    );
    assert_eq!(
        roster("av", "w").keeping(&known, &members),
        roster("abv", "w")
    );
    for (other, changed) in [(roster("a", "bw"), "b"), (roster("av", "w"), "v")] {
        assert_eq!(known.conflict_with(&other).unwrap(), changed);
    }
    let (running, mut next) = (roster("ab", "w").first_config("pbx", "w"), known);
    next.lease_ms = 4321;
    let config = next.next_config(&running).unwrap();
    assert_eq!(config.lease_ms, 4321);
    assert_eq!(config.witnesses, [0, 3].map(replicator::types::NodeId));
}

#[test]
fn only_the_authorities_that_signed_the_witness_s_certificate_are_enrolled() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let [stranger, signer] = [(); 2].map(|()| Authority::with_key(new_key().unwrap()).unwrap());
    // The certificate has expired, which only the data nodes check.
    let long_ago = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
    let key = new_key().unwrap();
    let certificate = signer.server("w", &key, Validity::around(long_ago, CLOCKS_DIFFER));
    std::fs::write(path("w.pem"), certificate.unwrap().pem()).unwrap();
    std::fs::write(path("w.key"), key.serialize_pem()).unwrap();
    let (ca, cert, key) = (path("ca"), path("%n.pem"), path("%n.key"));
    let text = format!("{CONFIG}[tls]\nca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n");
    let config = Config::parse(&path("pbx.toml"), &text).unwrap();
    let issue = |authorities: &[&str]| {
        std::fs::write(&ca, authorities.concat()).unwrap();
        Enrolment::issue(&config, &config.nodes[0], &config.nodes[1])
    };
    assert!(issue(&[stranger.pem()]).is_err());
    let trust = issue(&[stranger.pem(), signer.pem()])
        .unwrap()
        .check()
        .unwrap();
    assert_eq!(trust.fingerprints(), [signer.fingerprint()]);
}
