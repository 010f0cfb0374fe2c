use std::cell::Cell;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use repl_base::Failure;
use repl_base::nodes::secret;
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::{Identity, secrets};
use repl_cluster::tls::secret::Secret;
use repl_testing::assert_contains;

use super::{files, show};

struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn config(&self, tls: &str) -> Config {
        let text = format!(
            "resource = \"pbx\"\nnode = [\n\
             {{ name = \"a\", address = \"10.0.0.1:7789\", data_dir = \"/d\", run_dir = \"/r\", nbd_listen = \"0.0.0.0:10809\" }},\n\
             {{ name = \"b\", address = \"10.0.0.2:7789\", data_dir = \"/d\", run_dir = \"/r\" }},\n]\n\
             volume = [{{ name = \"data\", size = \"1GiB\" }}]\njournal = {{ size = \"16MiB\" }}\n[tls]\n{tls}\n"
        );
        Config::parse(&self.path("pbx.toml"), &text).expect("a config")
    }

    fn secrets(&self) -> Vec<Secret> {
        secrets(&self.config(""), &self.config("").nodes[0])
            .expect("secrets")
            .unwrap_or_default()
    }

    fn create(&self) -> Result<(), Failure> {
        let config = self.config("");
        secret::new(&config, &config.nodes[0], &no_reload)
    }

    fn join(&self, typed: &str) -> Result<(), Failure> {
        let config = self.config("");
        secret::join(&config, &config.nodes[0], Some(typed), false, &no_reload)
    }

    fn roll(&self, typed: Option<&str>) -> Result<(), Failure> {
        let config = self.config("");
        secret::roll(&config, &config.nodes[0], typed, &no_reload)
    }

    fn show(&self, tls: &str) -> String {
        let config = self.config(tls);
        show::text(&config, &config.nodes[0], SystemTime::now()).expect("a text")
    }
}

fn no_reload() -> Result<(), Failure> {
    Ok(())
}

fn refused(result: Result<(), Failure>, words: &[&str]) {
    let error = result.expect_err("the command is refused").to_string();
    assert_contains(&error, words);
}

#[test]
fn a_secret_is_created_installed_and_replaced() {
    let (a, b) = (Host::new(), Host::new());
    assert!(a.show("").contains("certs new"));
    a.create().expect("a secret is created");
    let mode = fs::metadata(a.path("pbx.secret"))
        .expect("the file")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let first = a.secrets();
    a.create().expect("the existing secret is kept");
    assert_eq!(a.secrets(), first);

    let text = first[0].text();
    refused(
        b.join(&text[1..]),
        &["the secret is not valid", "copy all of it"],
    );
    b.join(&text.to_lowercase())
        .expect("the secret is installed");
    b.join(&text).expect("the secret exists");
    assert_eq!(b.secrets(), first);
    let other_secret = Secret::generate().expect("random").text();
    refused(
        b.join(&other_secret),
        &["a different secret", "certs roll", "--force"],
    );

    a.roll(None).expect("the roll begins");
    let both = a.secrets();
    assert!(both.len() == 2 && both[0] == first[0]);
    assert!(a.show("").contains("is being replaced"));
    a.roll(None).expect("a repeated roll succeeds");
    assert_eq!(a.secrets(), both);
    refused(a.roll(Some(&other_secret)), &["in progress", "--finish"]);
    b.roll(Some(&both[1].text())).expect("the other host");
    assert_eq!(b.secrets(), both);
    // The other host lacks the new secret, so it accepts only a config that still has both.
    let lacks = |config: &Config, _: &Node| {
        let shown = secrets(config, &config.nodes[0]).expect("secrets");
        shown.expect("some").len() == 2
    };
    let config = a.config("");
    let node = &config.nodes[0];
    refused(
        secret::finish(&config, node, false, &no_reload, &lacks),
        &[
            "b does not have the new secret",
            "certs roll` on a data host",
        ],
    );
    assert_eq!(a.secrets(), both);
    for host in [&a, &b] {
        let config = host.config("");
        let node = &config.nodes[0];
        for _ in 0..2 {
            secret::finish(&config, node, false, &no_reload, &|_, _| true)
                .expect("finish can be repeated");
            assert_eq!(host.secrets(), both[1..]);
        }
    }
}

#[test]
fn repeating_a_command_retries_a_failed_reload() {
    let host = Host::new();
    let config = host.config("");
    let node = &config.nodes[0];
    let reloaded = Cell::new(0);
    let fails = || Err(Failure::Failed("repld did not answer".to_owned()));
    let works = || {
        reloaded.set(reloaded.get() + 1);
        Ok(())
    };
    let new = |adjust| secret::new(&config, node, adjust);
    refused(new(&fails), &["did not answer"]);
    new(&works).expect("the retry reloads the secret");
    assert_eq!(reloaded.replace(0), 1);
    let text = Secret::generate().expect("random").text();
    let join = |adjust| secret::join(&config, node, Some(&text), true, adjust);
    refused(join(&fails), &["did not answer"]);
    join(&works).expect("the retry reloads the secret");
    assert_eq!(reloaded.get(), 1);
    let roll = |adjust| secret::roll(&config, node, None, adjust);
    refused(roll(&fails), &["did not answer"]);
    roll(&works).expect("the retry reloads the secret");
    assert_eq!(reloaded.get(), 2);
    let finish = |adjust| secret::finish(&config, node, false, adjust, &|_, _| true);
    refused(finish(&fails), &["did not answer"]);
    finish(&works).expect("the retry reloads the secret");
    assert_eq!(reloaded.get(), 3);
}

#[test]
fn the_former_secret_stays_while_other_hosts_are_asked_for_the_new_one() {
    let host = Host::new();
    let config = host.config("");
    let node = &config.nodes[0];
    secret::new(&config, node, &no_reload).expect("a secret is created");
    secret::roll(&config, node, None, &no_reload).expect("the roll begins");
    // An interruption at this point must leave both secrets in place.
    let asked = |_: &Config, _: &Node| {
        assert_eq!(host.secrets().len(), 2);
        true
    };
    secret::finish(&config, node, false, &no_reload, &asked).expect("the roll finishes");
    assert_eq!(host.secrets().len(), 1);
}

#[test]
fn the_overview_shows_the_state_and_the_next_step() {
    let host = Host::new();
    let clear = host.show("insecure = true");
    assert_contains(&clear, &["not encrypted", "certs new"]);
    host.create().expect("a secret is created");
    let text = host.show("");
    assert_contains(&text, &["never expires", "next: nothing"]);
    let config = host.config("");
    let identity = Identity::load(&config, &config.nodes[0])
        .expect("the identity loads")
        .expect("one");
    assert!(text.contains(&identity.fingerprints()[0]), "{text}");
    assert!(!text.contains(&host.secrets()[0].text()), "{text}");
    let moving = host.show("insecure = true");
    assert_contains(&moving, &["remove insecure = true"]);
}

#[test]
fn node_certificates_load_and_are_renewed_by_the_same_authority() {
    let host = Host::new();
    let dir = host.path("tls %1");
    let make =
        |days| files::nodes(&host.config(""), Some(dir.clone()), days, &[]).expect("certificates");
    make(365);
    let dir_text = dir.display().to_string().replace('%', "%%");
    let tls = format!(
        "ca = \"{dir_text}/ca.pem\"\ncert = \"{dir_text}/%n.pem\"\nkey = \"{dir_text}/%n-key.pem\""
    );
    let config = host.config(&tls);
    let load = |node: usize| {
        Identity::load(&config, &config.nodes[node])
            .expect("the identity loads")
            .expect("one")
    };
    let before = [load(0), load(1)];
    assert_eq!(before[0].fingerprints(), before[1].fingerprints());
    assert_eq!(
        before[0]
            .expires()
            .and_then(|end| end.warning(SystemTime::now())),
        None
    );
    let text = host.show(&tls);
    assert_contains(
        &text,
        &[
            "certificate  ",
            "next: nothing; a new host needs a certificate",
        ],
    );

    // A renewal keeps the authority.
    make(20);
    let after = load(0);
    assert!(after.equals(&load(0)) && !after.equals(&before[0]));
    assert_eq!(after.fingerprints(), before[0].fingerprints());
    let warning = after
        .expires()
        .and_then(|end| end.warning(SystemTime::now()));
    assert!(warning.expect("a warning").contains("in 19 days"));
    let ends = after
        .expires()
        .expect("an end")
        .at
        .duration_since(SystemTime::now());
    assert!(ends.expect("ahead") <= Duration::from_secs(20 * 24 * 3600));
}

#[test]
fn a_clients_files_have_the_names_that_clients_look_for() {
    let host = Host::new();
    let config = host.config("");
    let node = &config.nodes[0];
    let make = |name: &str| files::client(&config, node, name, Some(host.path("backup")), 10);
    refused(make("backup"), &["certs new"]);
    secret::new(&config, node, &no_reload).expect("a secret is created");
    refused(make("../x"), &["not a valid client name"]);
    make("backup").expect("files");
    for name in ["ca-cert.pem", "client-cert.pem", "client-key.pem"] {
        let text = fs::read_to_string(host.path("backup").join(name)).expect("the file");
        assert!(text.starts_with("-----BEGIN "), "{text}");
    }
    let key = fs::metadata(host.path("backup/client-key.pem")).expect("the key");
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    refused(make("backup"), &["already exists", "--dir"]);
}

#[test]
fn the_former_secret_stays_while_a_host_is_off_unless_forced() {
    let host = Host::new();
    let config = host.config("");
    let node = &config.nodes[0];
    secret::new(&config, node, &no_reload).expect("a secret is created");
    secret::roll(&config, node, None, &no_reload).expect("the roll begins");
    let finish = |force| secret::finish(&config, node, force, &no_reload, &|_, _| false);
    let words = ["b does not answer", "lock b out", "--force"];
    refused(finish(false), &words);
    assert_eq!(host.secrets().len(), 2);
    finish(true).expect("a forced finish succeeds");
    assert_eq!(host.secrets().len(), 1);
}

#[test]
fn node_certificates_take_further_names_but_not_those_of_nodes() {
    let host = Host::new();
    let make = |name: &str| files::nodes(&host.config(""), None, 10, &[name.to_owned()]);
    refused(make("B"), &["impersonate node"]);
    refused(make("a b"), &["neither a DNS name nor an address"]);
    make("pbx.example.org").expect("certificates");
    let chain = repl_cluster::tls::files::certificates(&host.path("tls/a.pem")).expect("the file");
    let named = repl_cluster::tls::names::Named::of(&chain[0]).expect("a certificate");
    assert_eq!(named.names, ["a", "pbx.example.org"]);
}

#[test]
fn a_renewal_that_fails_at_its_last_file_keeps_every_old_key_with_its_certificate() {
    let site = repl_testing::Site::new("ab");
    let contents = || {
        let read = |name: String| (fs::read(site.path("tls").join(&name)).ok(), name);
        Vec::from_iter(site.names_in("tls").into_iter().map(read))
    };
    let last = site.path("tls/pbx-b.pem");
    fs::create_dir_all(&last).unwrap();
    files::nodes(&site.config, None, 10, &[]).unwrap_err();
    assert_eq!(site.names_in("tls"), ["pbx-b.pem"]);

    fs::remove_dir(&last).unwrap();
    files::nodes(&site.config, None, 10, &[]).unwrap();
    fs::remove_file(&last).unwrap();
    fs::create_dir(&last).unwrap();
    let before = contents();
    files::nodes(&site.config, None, 10, &[]).unwrap_err();
    assert!(contents() == before);
}

#[test]
fn the_former_secret_stays_while_any_one_node_lacks_the_new_one() {
    let site = repl_testing::Site::new("abw");
    let (config, node) = (&site.config, site.node());
    secret::new(config, node, &no_reload).unwrap();
    secret::roll(config, node, None, &no_reload).unwrap();
    for (silent, left) in [("pbx-b", 2), ("pbx-w", 2), ("pbx-a", 1)] {
        let finished = secret::finish(config, node, false, &no_reload, &|_, n| n.name != silent);
        assert_eq!(finished.is_ok(), left == 1);
        assert_eq!(
            secrets(config, node).unwrap().unwrap().len(),
            left,
            "{silent}"
        );
    }
}

#[test]
fn during_a_roll_new_hosts_and_clients_get_the_new_secret() {
    use repl_cluster::tls::authority::Authority;

    let (host, fresh) = (Host::new(), Host::new());
    let config = host.config("");
    let node = &config.nodes[0];
    secret::new(&config, node, &no_reload).unwrap();
    secret::roll(&config, node, None, &no_reload).unwrap();
    let both = host.secrets();
    let chosen = secret::choose(&config, node, None).unwrap().keys;
    assert!(matches!(chosen, secret::Keys::Secret(newest) if newest == both[1]));
    let stranger = Secret::generate().unwrap().text();
    assert!(secret::choose(&config, node, Some(&stranger)).is_err());

    files::client(&config, node, "backup", Some(fresh.path("")), 10).unwrap();
    let chain = repl_cluster::tls::files::certificates(&fresh.path("client-cert.pem")).unwrap();
    let trusted = fs::read_to_string(fresh.path("ca-cert.pem")).unwrap();
    for (secret, is_issuer) in both.iter().zip([false, true]) {
        let authority = Authority::of(secret).unwrap();
        assert!(trusted.contains(authority.pem()));
        // The issuer's name has the fingerprint.
        assert_eq!(
            String::from_utf8_lossy(&chain[0]).contains(authority.fingerprint()),
            is_issuer
        );
    }
}
