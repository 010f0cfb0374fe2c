use std::fs;
use std::io::{Read, Write};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection};

use super::authority::{Authority, Validity, new_key};
use super::explain::explain;
use super::identity::{Identity, IdentityError, replctl};
use super::names::dns_name;
use super::secret::Secret;
use crate::config::Config;

struct ConfigDir(tempfile::TempDir);

impl ConfigDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn secrets(&self, secrets: &[&Secret]) {
        let lines: Vec<String> = secrets.iter().map(|secret| secret.text()).collect();
        fs::write(self.path("pbx.secret"), lines.join("\n")).unwrap();
    }

    fn config(&self, address: &str, tls: &str) -> Config {
        let text = format!(
            "resource = \"pbx\"\n[[node]]\nname = \"a\"\naddress = \"{address}:7001\"\ndata_dir = \"/d/a\"\nrun_dir = \"/r/a\"\n\
             [[node]]\nname = \"b\"\naddress = \"{address}:7002\"\ndata_dir = \"/d/b\"\nrun_dir = \"/r/b\"\n\
             [[volume]]\nname = \"v\"\nsize = \"1MiB\"\n[journal]\nsize = \"16MiB\"\n[tls]\n{tls}\n"
        );
        Config::parse(&self.path("pbx.toml"), &text).unwrap()
    }

    fn load(&self, node: &str, tls: &str) -> Result<Option<Identity>, IdentityError> {
        let config = self.config("10.0.0.1", tls);
        Identity::load(&config, config.node(node).unwrap().1)
    }

    fn identity(&self, node: &str) -> Identity {
        self.load(node, "").unwrap().unwrap()
    }
}

/// The errors of the client and the server.
type Failures = Box<[Option<Error>; 2]>;

/// Runs a handshake and sends a message. Returns the certificates of the client and the server.
fn handshake(
    client: Arc<ClientConfig>,
    name: ServerName<'static>,
    server: Arc<ServerConfig>,
) -> Result<[CertificateDer<'static>; 2], Failures> {
    let mut client = Connection::from(ClientConnection::new(client, name).unwrap());
    let mut server = Connection::from(ServerConnection::new(server).unwrap());
    let mut errors = [None, None];
    let send = |from: &mut Connection, to: &mut Connection| {
        let mut wire = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut wire).unwrap();
        }
        let mut wire = wire.as_slice();
        while !wire.is_empty() {
            to.read_tls(&mut wire).unwrap();
            to.process_new_packets()?;
        }
        Ok::<_, Error>(())
    };
    client.writer().write_all(b"ping").unwrap();
    for _ in 0..4 {
        if let Err(error) = send(&mut client, &mut server) {
            errors[1].get_or_insert(error);
        }
        if let Err(error) = send(&mut server, &mut client) {
            errors[0].get_or_insert(error);
        }
    }
    if errors.iter().any(Option::is_some) {
        return Err(Box::new(errors));
    }
    let mut word = [0; 4];
    server.reader().read_exact(&mut word).unwrap();
    assert_eq!(&word, b"ping");
    let shown = |by: &Connection| by.peer_certificates().unwrap()[0].clone().into_owned();
    Ok([shown(&server), shown(&client)])
}

fn connect(
    from: &Identity,
    to: &Identity,
    node: &str,
) -> Result<[CertificateDer<'static>; 2], Failures> {
    handshake(
        from.client().unwrap(),
        Identity::name_of(node),
        to.server(None).unwrap(),
    )
}

#[test]
fn hosts_with_the_same_secret_authenticate_each_other_by_name() {
    let place = ConfigDir::new();
    place.secrets(&[&Secret::generate().unwrap()]);
    let (a, b) = (place.identity("a"), place.identity("b"));
    let [of_a, of_b] = connect(&a, &b, "b").unwrap();
    for (certificate, own, other) in [(&of_a, "a", "b"), (&of_b, "b", "a")] {
        assert!(Identity::is_node(certificate, own));
        assert!(!Identity::is_node(certificate, other));
    }
    // The client dials b but reaches a.
    let [Some(error), _] = *connect(&a, &a, "b").unwrap_err() else {
        panic!("the client believed it");
    };
    let text = explain(&error, "b");
    assert!(
        text.contains("another host answers") && text.contains("correct the address"),
        "{text}"
    );
}

#[test]
fn another_secret_is_named_on_both_sides() {
    let (here, there) = (ConfigDir::new(), ConfigDir::new());
    here.secrets(&[&Secret::generate().unwrap()]);
    there.secrets(&[&Secret::generate().unwrap()]);
    let errors = connect(&here.identity("a"), &there.identity("b"), "b").unwrap_err();
    for error in errors.iter().flatten() {
        let text = explain(error, "b");
        assert!(text.contains("b has another secret"), "{text}");
    }
    assert!(errors[0].is_some() && errors[1].is_some());
}

#[test]
fn a_secret_is_replaced_one_host_at_a_time_in_any_order() {
    let (old, new) = (Secret::generate().unwrap(), Secret::generate().unwrap());
    let states: [&[&Secret]; 4] = [&[&old], &[&old, &new], &[&new, &old], &[&new]];
    for (index, here) in states.iter().enumerate() {
        for there in &states[index.saturating_sub(2)..(index + 3).min(4)] {
            if !here.iter().any(|secret| there.contains(secret)) {
                continue;
            }
            let (a, b) = (ConfigDir::new(), ConfigDir::new());
            a.secrets(here);
            b.secrets(there);
            connect(&a.identity("a"), &b.identity("b"), "b").unwrap();
        }
    }
}

#[test]
fn the_certificate_has_the_requested_name_and_address_but_no_other_node() {
    let place = ConfigDir::new();
    place.secrets(&[&Secret::generate().unwrap()]);
    let (a, b) = (place.identity("a"), place.identity("b"));
    let address: IpAddr = "::ffff:10.0.0.2".parse().unwrap();
    for name in ["b", "pbx-b.example.com", "10.0.0.2"] {
        let name = ServerName::try_from(name).unwrap().to_owned();
        handshake(a.client().unwrap(), name, b.server(Some(address)).unwrap()).unwrap();
    }
    for name in ["a", "A", "10.0.0.3"] {
        let name = ServerName::try_from(name).unwrap().to_owned();
        handshake(a.client().unwrap(), name, b.server(Some(address)).unwrap()).unwrap_err();
    }
}

#[test]
fn an_nbd_client_connects_but_cannot_pass_as_a_node() {
    let place = ConfigDir::new();
    let secret = Secret::generate().unwrap();
    place.secrets(&[&secret]);
    let authority = Authority::of(&secret).unwrap();
    let key = new_key().unwrap();
    let now = Validity::around(SystemTime::now(), Duration::from_secs(3600));
    let certificate = authority.client("b", &key, now).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate().clone()).unwrap();
    let any = place.identity("a").client().unwrap();
    let client = ClientConfig::builder_with_provider(Arc::clone(any.crypto_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap(),
        )
        .unwrap();
    let b = place.identity("b");
    let [shown, _] = handshake(
        client.into(),
        Identity::name_of("b"),
        b.server(None).unwrap(),
    )
    .unwrap();
    assert_eq!(&shown, certificate.der());
    assert!(!Identity::is_node(&shown, "b"));
    // A client-only certificate from another source is not a node's either, even if it has the
    // node's name.
    let usage = [rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let mut params = rcgen::CertificateParams::new(["b".to_owned()]).unwrap();
    params.extended_key_usages = usage.to_vec();
    let named = params.self_signed(&key).unwrap();
    assert!(!Identity::is_node(named.der(), "b"));
}

#[test]
fn every_node_name_maps_to_a_distinct_dns_name() {
    let long = "9".repeat(63);
    let names = [
        "a",
        "pbx-a",
        "pbx_a",
        "a.example",
        "1",
        "10.0.0.1",
        "0x1f",
        "a-",
        "a.",
        "a..b",
        "a.-b",
        "x61.hex",
        "a.hex",
        &long,
    ];
    let mut seen: Vec<String> = names.iter().map(|name| dns_name(name)).collect();
    for (name, dns) in names.iter().zip(&seen) {
        let expected = ServerName::try_from(dns.clone()).unwrap();
        assert_eq!(Identity::name_of(name), expected, "{name}");
    }
    assert_eq!(seen[..4], names[..4]);
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), names.len());
}

/// Writes node b's certificate files, issued by `authority` for `node`. Returns the `[tls]`
/// settings that name them.
fn own_files(place: &ConfigDir, authority: &Authority, node: &str, validity: Validity) -> String {
    let key = new_key().unwrap();
    let certificate = authority.node(node, &[], &[], &key, validity).unwrap();
    fs::write(place.path("ca.pem"), authority.pem()).unwrap();
    fs::write(place.path("b.pem"), certificate.pem()).unwrap();
    fs::write(place.path("b-key.pem"), key.serialize_pem()).unwrap();
    let dir = place.0.path().display();
    format!("ca = \"{dir}/ca.pem\"\ncert = \"{dir}/%n.pem\"\nkey = \"{dir}/%n-key.pem\"")
}

#[test]
fn operator_certificates_are_trusted_alongside_a_secret() {
    let authority = Authority::with_key(new_key().unwrap()).unwrap();
    let now = Validity::around(SystemTime::now(), Duration::from_secs(10 * 24 * 3600));
    let (here, there, both) = (ConfigDir::new(), ConfigDir::new(), ConfigDir::new());
    let secret = Secret::generate().unwrap();
    here.secrets(&[&secret]);
    both.secrets(&[&secret]);
    let a = here.identity("a");
    let moving = both
        .load("b", &own_files(&both, &authority, "b", now))
        .unwrap()
        .unwrap();
    let moved = there
        .load("b", &own_files(&there, &authority, "b", now))
        .unwrap()
        .unwrap();
    connect(&a, &moving, "b").unwrap();
    connect(&moving, &moved, "b").unwrap();
    connect(&moved, &moving, "b").unwrap();
    connect(&a, &moved, "b").unwrap_err();

    let expiry = moved.expires().unwrap();
    assert_eq!(expiry.file, there.path("b.pem"));
    let warning = expiry.warning(SystemTime::now()).unwrap();
    assert!(warning.contains("in 9 days"), "{warning}");
    assert_eq!(
        expiry.warning(SystemTime::now() - Duration::from_secs(40 * 24 * 3600)),
        None
    );
    let later = expiry.warning(SystemTime::now() + Duration::from_secs(11 * 24 * 3600));
    assert!(later.unwrap().contains("expired on"));
    assert_eq!(a.expires(), None);
}

#[test]
fn a_certificate_outside_its_validity_is_refused_with_the_cause() {
    let authority = Authority::with_key(new_key().unwrap()).unwrap();
    let day = Duration::from_secs(24 * 3600);
    let now = Validity::around(SystemTime::now(), day);
    let (past, ahead) = (
        Validity::around(SystemTime::now() - 50 * day, day),
        Validity::around(SystemTime::now() + 50 * day, day),
    );
    let place = ConfigDir::new();
    let good = place
        .load("b", &own_files(&place, &authority, "b", now))
        .unwrap()
        .unwrap();
    for (validity, word) in [(past, "expired on"), (ahead, "is not valid before")] {
        // The identity still loads, because the clock may be corrected a minute later.
        let bad = place
            .load("b", &own_files(&place, &authority, "b", validity))
            .unwrap()
            .unwrap();
        let [Some(error), Some(alert)] = *connect(&good, &bad, "b").unwrap_err() else {
            panic!("one side noticed nothing");
        };
        let text = explain(&error, "b");
        assert!(text.contains(word) && text.contains("clock"), "{text}");
        assert!(!explain(&alert, "a").is_empty());
    }
}

#[test]
fn file_errors_name_the_cause_and_the_remedy() {
    let authority = Authority::with_key(new_key().unwrap()).unwrap();
    let now = Validity::around(SystemTime::now(), Duration::from_secs(3600));
    let place = ConfigDir::new();
    let refused = |change: &dyn Fn(&ConfigDir), words: &[&str]| {
        let tls = own_files(&place, &authority, "b", now);
        change(&place);
        let error = place.load("b", &tls).unwrap_err().to_string();
        for word in words {
            assert!(error.contains(word), "{word:?} is not in {error}");
        }
    };
    let write = |name: &'static str, bytes: Vec<u8>| {
        move |place: &ConfigDir| fs::write(place.path(name), &bytes).unwrap()
    };
    let other = new_key().unwrap().serialize_pem();
    refused(
        &write("b-key.pem", other.into_bytes()),
        &["b-key.pem: is not the key", "b.pem"],
    );
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    refused(
        &write("b-key.pem", encrypted.into()),
        &["encrypted", "openssl pkey -in"],
    );
    let der = authority.certificate().to_vec();
    refused(
        &write("ca.pem", der),
        &["DER", "openssl x509 -inform der -in"],
    );
    refused(
        &write("b.pem", b"hello\n".to_vec()),
        &["no certificate in PEM form", "BEGIN CERTIFICATE"],
    );
    refused(
        &write("b-key.pem", b"".to_vec()),
        &["no private key in PEM form"],
    );
    let stranger = Authority::with_key(new_key().unwrap()).unwrap();
    refused(
        &write("ca.pem", stranger.pem().into()),
        &["b.pem: is not signed by an authority in", "ca.pem"],
    );
    refused(
        &|place| {
            own_files(place, &authority, "c", now);
        },
        &[
            "not a certificate of node b",
            "subjectAltName = DNS:b",
            "it is for c",
        ],
    );
    refused(
        &|place| fs::remove_file(place.path("b.pem")).unwrap(),
        &["b.pem: cannot be read"],
    );
    let one_line = authority.pem().replace('\n', " ");
    refused(
        &write("ca.pem", one_line.into()),
        &["ca.pem: is damaged", "on its own line"],
    );
}

#[test]
fn files_are_read_however_they_were_saved_or_pasted() {
    let authority = Authority::with_key(new_key().unwrap()).unwrap();
    let now = Validity::around(SystemTime::now(), Duration::from_secs(3600));
    let place = ConfigDir::new();
    type Save = fn(&str) -> Vec<u8>;
    let forms: [(&str, Save); 4] = [
        ("Windows", |text| {
            format!("\u{feff}{}", text.replace('\n', "\r\n")).into()
        }),
        ("UTF-16", |text| {
            let units = text.encode_utf16();
            [0xfeff]
                .into_iter()
                .chain(units)
                .flat_map(u16::to_le_bytes)
                .collect()
        }),
        ("indented", |text| text.replace('\n', "\n\t  ").into()),
        ("quoted", |text| format!("\"{}\"\n", text.trim_end()).into()),
    ];
    for (form, saved) in forms {
        let tls = own_files(&place, &authority, "b", now);
        for name in ["ca.pem", "b.pem", "b-key.pem"] {
            let text = fs::read_to_string(place.path(name)).unwrap();
            fs::write(place.path(name), saved(&text)).unwrap();
            if let Err(error) = place.load("b", &tls) {
                panic!("{form}: {error}");
            }
        }
    }
}

#[test]
fn a_suggested_command_quotes_the_config_path() {
    let place = ConfigDir::new();
    let mut config = place.config("10.0.0.1", "");
    config.file = "/srv/my pbx/pbx.toml".into();
    assert_eq!(replctl(&config), "replctl --config '/srv/my pbx/pbx.toml'");
}

#[test]
fn without_a_secret_cleartext_needs_loopback_or_insecure() {
    let place = ConfigDir::new();
    let load = |address: &str, tls: &str| {
        let config = place.config(address, tls);
        Identity::load(&config, &config.nodes[0])
    };
    assert!(load("127.0.0.1", "").unwrap().is_none());
    assert!(load("10.0.0.1", "insecure = true").unwrap().is_none());
    let error = load("10.0.0.1", "").unwrap_err().to_string();
    for word in [
        "pbx.secret is missing",
        "10.0.0.1:7001",
        "copy it from another host",
        "certs new`",
    ] {
        assert!(error.contains(word), "{word:?} is not in {error}");
    }
    // A secret file that the config names is required, unless `insecure` is set.
    let named = format!("secret = \"{}\"", place.path("%n").display());
    let error = load("127.0.0.1", &named).unwrap_err().to_string();
    assert!(error.contains("/a: cannot read the secret"), "{error}");
    let both = format!("insecure = true\n{named}");
    assert!(load("127.0.0.1", &both).unwrap().is_none());
    place.secrets(&[&Secret::generate().unwrap()]);
    assert!(load("127.0.0.1", "").unwrap().is_some());
    fs::write(
        place.path("pbx.secret"),
        "008J4-CT4AN-K7F24-SNAXW-SQFFZ-WXXXX",
    )
    .unwrap();
    let error = load("127.0.0.1", "").unwrap_err().to_string();
    assert!(
        error.contains("line 1: it contains a typing mistake"),
        "{error}"
    );

    let config = place.config("10.0.0.1", "");
    let [loopback, network] = ["127.0.0.1", "10.0.0.1"].map(|ip| ip.parse::<IpAddr>().unwrap());
    assert!(config.accepts_clear(loopback, false) && !config.accepts_clear(loopback, true));
    assert!(!config.accepts_clear(network, false));
    assert!(
        place
            .config("10.0.0.1", "insecure = true")
            .accepts_clear(network, true)
    );
}

#[test]
fn every_host_makes_the_same_authority() {
    let secret = Secret::parse_file(Secret::generate().unwrap().text().as_bytes())
        .unwrap()
        .remove(0);
    let (here, there) = (
        Authority::of(&secret).unwrap(),
        Authority::of(&secret).unwrap(),
    );
    assert_eq!(here.certificate(), there.certificate());
    assert_eq!(here.fingerprint(), there.fingerprint());
}

#[test]
fn a_renewed_certificate_of_the_same_authority_is_another_identity() {
    let (place, authority) = (
        ConfigDir::new(),
        Authority::with_key(new_key().unwrap()).unwrap(),
    );
    let now = Validity::around(SystemTime::now(), Duration::from_secs(3600));
    let tls = own_files(&place, &authority, "b", now);
    let load = || place.load("b", &tls).unwrap().unwrap();
    let before = load();
    assert_eq!(before.fingerprints(), [authority.fingerprint()]);
    assert!(before.equals(&load()));
    own_files(&place, &authority, "b", now);
    assert!(!before.equals(&load()));
}

#[test]
fn only_an_nbd_client_may_use_tls_1_2() {
    let (place, secret) = (ConfigDir::new(), Secret::generate().unwrap());
    place.secrets(&[&secret]);
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(Authority::of(&secret).unwrap().certificate().clone())
        .unwrap();
    let client = ClientConfig::builder_with_provider(super::identity::provider().into())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(place.identity("a")));
    let (client, b) = (Arc::new(client), place.identity("b"));
    let connects = |server| handshake(Arc::clone(&client), Identity::name_of("b"), server).is_ok();
    assert!(connects(b.nbd_server(None).unwrap()));
    assert!(!connects(b.server(None).unwrap()));
}
