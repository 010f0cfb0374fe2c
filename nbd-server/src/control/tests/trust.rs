//! Which certificates open an export, and which connections outlive a change of trust.

use std::io::ErrorKind;
use std::time::SystemTime;

use repl_cluster::tls::authority::{Authority, Validity, new_key};
use repl_cluster::tls::secret::Secret;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, StreamOwned, SupportedProtocolVersion};

use super::*;

const CLIENT_FLAGS: &[u8] = b"\0\0\0\x03";
const START_TLS: &[u8] = b"IHAVEOPT\0\0\0\x05\0\0\0\0";
const ABORT: &[u8] = b"IHAVEOPT\0\0\0\x02\0\0\0\0";
const OPEN_DB: &[u8] = b"IHAVEOPT\0\0\0\x07\0\0\0\x08\0\0\0\x02db\0\0";

type Tls = StreamOwned<ClientConnection, TcpStream>;

/// The data nodes a and b and the witness c. All use the same files.
struct Site {
    dir: TempDir,
    text: String,
}

impl Site {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let text = config_text(&dir, 3);
        let (data, witness) = text.split_once("name = \"c\"\n").unwrap();
        let witness = witness.lines().filter(|l| !l.starts_with("nbd_listen"));
        let witness: Vec<_> = witness.collect();
        let witness = witness.join("\n");
        let text = format!("{data}name = \"c\"\nrole = \"witness\"\n{witness}\n");
        Self { dir, text }
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.dir.path().join(file), text).unwrap();
    }

    fn secrets(&self, secrets: &[&Secret]) {
        let lines: Vec<_> = secrets.iter().map(|secret| secret.text()).collect();
        self.write("pbx.secret", &lines.join("\n"));
    }

    fn configure(&self, tls: &str) -> Arc<Config> {
        self.write("pbx.toml", &format!("{}[tls]\n{tls}\n", self.text));
        Arc::new(Config::load(&self.dir.path().join("pbx.toml")).unwrap())
    }

    fn serve(&self, tls: &str) -> Daemon {
        let daemon = Daemon::start(&self.configure(tls), 0);
        daemon.publish(|snapshot| snapshot.view.serving = true);
        daemon
    }
}

fn secret() -> (Secret, Authority) {
    let secret = Secret::generate().unwrap();
    let authority = Authority::of(&secret).unwrap();
    (secret, authority)
}

fn now() -> Validity {
    Validity::around(SystemTime::now(), Duration::from_secs(3600))
}

/// A client that has a certificate from `issuer` and sends no server name, like QEMU.
fn client_config(
    issuer: &Authority,
    server: &Authority,
    version: &'static SupportedProtocolVersion,
    node: Option<&str>,
) -> Arc<ClientConfig> {
    let key = new_key().unwrap();
    let certificate = match node {
        Some(node) => issuer.node(node, &[], &[], &key, now()),
        None => issuer.client("backup", &key, now()),
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(server.certificate().clone()).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut config =
        ClientConfig::builder_with_provider(repl_cluster::tls::identity::provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.unwrap().into()], key)
            .unwrap();
    config.enable_sni = false;
    Arc::new(config)
}

fn greeted(daemon: &Daemon) -> TcpStream {
    let mut tcp = TcpStream::connect(daemon.config.nodes[0].nbd_listen.unwrap()).unwrap();
    tcp.set_read_timeout(Some(WAIT)).unwrap();
    tcp.read_exact(&mut [0; 18]).unwrap();
    tcp.write_all(CLIENT_FLAGS).unwrap();
    tcp
}

fn encrypted(daemon: &Daemon, config: Arc<ClientConfig>, name: &str) -> Tls {
    let mut tcp = greeted(daemon);
    tcp.write_all(START_TLS).unwrap();
    tcp.read_exact(&mut [0; 20]).unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    StreamOwned::new(ClientConnection::new(config, name).unwrap(), tcp)
}

/// Opens the export. Returns the socket that the data thread gets.
fn open(daemon: &Daemon, client: &mut (impl Read + Write)) -> TcpStream {
    client.write_all(OPEN_DB).unwrap();
    client.read_exact(&mut [0; 20]).unwrap();
    loop {
        if let ToData::Client { stream, .. } = daemon.next() {
            return TcpStream::from(std::os::fd::OwnedFd::from(stream));
        }
    }
}

fn attach(daemon: &Daemon, issuer: &Authority, server: &Authority) -> (Tls, TcpStream) {
    let mut client = encrypted(daemon, client_config(issuer, server, &TLS13, None), "a");
    let served = open(daemon, &mut client);
    (client, served)
}

fn is_open(socket: &TcpStream) -> bool {
    !repl_cluster::host::hang_up::is_hung_up(std::os::fd::AsFd::as_fd(socket))
}

fn adjust(daemon: &Daemon, dry_run: bool) -> String {
    let timeout_ms = 1000;
    match daemon.call(&Request::Adjust {
        discard_points: false,
        may_lose: Vec::new(),
        dry_run,
        timeout_ms,
    }) {
        Response::Done { notice, .. } => notice.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_witnesses_certificate_opens_no_export() {
    let (site, (secret, authority)) = (Site::new(), secret());
    site.secrets(&[&secret]);
    let daemon = site.serve("");
    let of = |node| client_config(&authority, &authority, &TLS13, Some(node));
    let mut witness = encrypted(&daemon, of("c"), "a");
    witness.write_all(&[OPEN_DB, ABORT].concat()).unwrap();
    let mut answer = Vec::new();
    witness.read_to_end(&mut answer).unwrap();
    let answer = String::from_utf8_lossy(&answer);
    assert!(answer.contains("a witness gets no data"), "{answer}");
    assert!(daemon.has_sent_nothing());
    open(&daemon, &mut encrypted(&daemon, of("b"), "a"));
}

#[test]
fn connections_of_a_removed_secret_are_closed_and_the_others_stay() {
    let (site, (old, of_old), (new, of_new)) = (Site::new(), secret(), secret());
    site.secrets(&[&old]);
    let daemon = site.serve("");
    let config = &daemon.config;
    let watch = || {
        let watcher = Client::connect_remote(config, &config.nodes[1], &config.nodes[0]);
        let mut watcher = watcher.unwrap();
        watcher.request(&Request::Watch).unwrap();
        watcher
    };
    let (mut old_watcher, old_client) = (watch(), attach(&daemon, &of_old, &of_old));
    site.secrets(&[&old, &new]);
    adjust(&daemon, false);
    let new_client = attach(&daemon, &of_new, &of_old);
    site.secrets(&[&new]);
    let mut new_watcher = watch();
    let address = old_client.0.sock.local_addr().unwrap();
    let line = format!("the NBD client at {address} is disconnected");
    assert!(adjust(&daemon, true).contains(&line));
    assert!(is_open(&old_client.1));

    assert!(adjust(&daemon, false).contains(&line));
    assert!(!is_open(&old_client.1) && is_open(&new_client.1));
    let began = Instant::now();
    while old_watcher.receive(Some(WAIT)).is_ok() {
        assert!(began.elapsed() < WAIT, "the old watcher is still served");
    }
    daemon.publish(|snapshot| snapshot.view.epoch.0 = 77);
    while !matches!(new_watcher.receive(Some(WAIT)).unwrap(), Response::Status(s) if s.epoch == 77)
    {
    }
}

#[test]
fn both_sides_of_a_peer_connection_close_it_when_its_secret_is_removed() {
    for closing in [0, 1] {
        let (site, (old, _), (new, _)) = (Site::new(), secret(), secret());
        site.secrets(&[&old, &new]);
        let config = site.configure("");
        let daemons = [0, 1].map(|me| Daemon::start(&config, me));
        let daemon = &daemons[closing];
        daemon.publish(|_| {});
        let ToData::Peer { stream, .. } = daemon.next() else {
            panic!("a peer comes first")
        };
        let socket = TcpStream::from(std::os::fd::OwnedFd::from(stream));
        adjust(daemon, false);
        assert!(is_open(&socket));
        site.secrets(&[&new]);
        assert!(adjust(daemon, false).contains("has to reconnect"));
        assert!(!is_open(&socket));
    }
}

#[test]
fn clients_of_an_authority_that_left_the_ca_file_are_closed() {
    let (site, (_, kept), (_, removed)) = (Site::new(), secret(), secret());
    let key = new_key().unwrap();
    site.write(
        "a.pem",
        &kept.node("a", &[], &[], &key, now()).unwrap().pem(),
    );
    site.write("key.pem", &key.serialize_pem());
    site.write("ca.pem", &[kept.pem(), removed.pem()].concat());
    let dir = site.dir.path().display();
    let files = format!("ca = '{dir}/ca.pem'\ncert = '{dir}/a.pem'\nkey = '{dir}/key.pem'");
    let daemon = site.serve(&files);
    let [stays, goes] = [&kept, &removed].map(|issuer| attach(&daemon, issuer, &kept));
    site.write("ca.pem", kept.pem());
    adjust(&daemon, false);
    assert!(is_open(&stays.1) && !is_open(&goes.1));
}

#[test]
fn clients_in_clear_text_are_closed_once_tls_is_required() {
    let (site, (secret, authority)) = (Site::new(), secret());
    site.secrets(&[&secret]);
    let daemon = site.serve("insecure = true");
    let mut clear = greeted(&daemon);
    let served = open(&daemon, &mut clear);
    let stays = attach(&daemon, &authority, &authority);
    site.configure("");
    assert!(adjust(&daemon, false).contains("is not encrypted"));
    assert!(is_open(&stays.1) && !is_open(&served));
}

#[test]
fn a_negotiation_ends_with_close_notify() {
    let (site, (secret, authority)) = (Site::new(), secret());
    site.secrets(&[&secret]);
    let daemon = site.serve("");
    for version in [&TLS13, &TLS12] {
        let config = client_config(&authority, &authority, version, None);
        let mut client = encrypted(&daemon, config, "a");
        client.write_all(ABORT).unwrap();
        // rustls reports an end without the alert as UnexpectedEof.
        client.read_to_end(&mut Vec::new()).unwrap();
    }
}

#[test]
fn a_client_that_sends_no_server_name_may_use_any_name_of_the_address() {
    let (site, (secret, authority)) = (Site::new(), secret());
    site.secrets(&[&secret]);
    let daemon = site.serve("");
    let connect = |name| {
        let config = client_config(&authority, &authority, &TLS13, None);
        let written = encrypted(&daemon, config, name).write_all(ABORT);
        written.map_err(|error| error.kind())
    };
    assert_eq!(connect("localhost"), Ok(()));
    assert_eq!(connect("b"), Err(ErrorKind::InvalidData));
}
