//! Tests of connections between nodes with and without a secret.

use repl_cluster::admin::remote::{greet, tell_end};
use repl_cluster::tls::Encryption;
use repl_cluster::tls::secret::Secret;

use super::*;

/// Returns the config of a node, with `more` appended to its text.
fn with(text: &str, dir: &TempDir, file: &str, more: &str) -> Arc<Config> {
    Arc::new(Config::parse(&dir.path().join(file), &format!("{text}{more}")).unwrap())
}

/// Writes a secret next to a config file.
fn secret(dir: &TempDir, file: &str, secret: &Secret) {
    std::fs::write(dir.path().join(file), secret.text()).unwrap();
}

/// The socket and TLS state that the data thread received for a peer.
struct End(std::net::TcpStream, Encryption);

impl End {
    fn send(&mut self, plain: &[u8]) {
        let bytes = match &mut self.1 {
            Encryption::Records(channel) => channel.seal(plain).unwrap(),
            Encryption::Kernel(..) => plain.to_vec(),
        };
        self.0.write_all(&bytes).unwrap();
    }

    fn receive(&mut self) -> Vec<u8> {
        self.0.set_read_timeout(Some(WAIT)).unwrap();
        let mut bytes = vec![0; 1000];
        let length = self.0.read(&mut bytes).unwrap();
        bytes.truncate(length);
        match &mut self.1 {
            Encryption::Records(channel) => {
                channel.arrived(&bytes).unwrap();
                channel.take(usize::MAX)
            }
            Encryption::Kernel(..) => bytes,
        }
    }
}

/// Waits for the next peer connection, and returns it if it is encrypted.
fn connection(daemon: &Daemon) -> Option<End> {
    loop {
        if let ToData::Peer { tls, stream, .. } = daemon.next() {
            let Stream::Tcp(socket) = stream else {
                panic!("peers talk over TCP")
            };
            return tls.map(|tls| End(socket, tls));
        }
    }
}

#[test]
fn nodes_with_one_secret_talk_encrypted() {
    let dir = TempDir::new().unwrap();
    let text = config_text(&dir, 2);
    secret(&dir, "pbx.secret", &Secret::generate().unwrap());
    let config = with(&text, &dir, "pbx.toml", "");
    let (a, b) = (Daemon::start(&config, 0), Daemon::start(&config, 1));
    let (mut of_a, mut of_b) = (connection(&a).unwrap(), connection(&b).unwrap());
    of_a.send(b"a word");
    assert_eq!(of_b.receive(), b"a word");
    of_b.send(b"another");
    assert_eq!(of_a.receive(), b"another");
    let Response::Status(status) = a.call(&Request::Status) else {
        panic!()
    };
    assert_eq!(status.peers[0].encrypted, Some(true));

    // Remote status requests are encrypted too.
    let mut remote = Client::connect_remote(&config, &config.nodes[0], &config.nodes[1]).unwrap();
    let Response::Status(status) = remote.request(&Request::Status).unwrap() else {
        panic!()
    };
    assert_eq!(status.node, "b");
    tell_end(&config, &config.nodes[0], &config.nodes[1], 7).unwrap();
    let (command, _) = b.next_command();
    let peer = NodeId(0);
    assert_eq!(
        command,
        AdminCommand::TermEnded {
            peer,
            epoch: Epoch(7)
        }
    );
}

#[test]
fn a_wrong_or_missing_secret_is_reported() {
    let dir = TempDir::new().unwrap();
    let text = config_text(&dir, 2);
    let a = with(&text, &dir, "a.toml", "");
    let b = with(&text, &dir, "b.toml", "");
    secret(&dir, "a.secret", &Secret::generate().unwrap());
    secret(&dir, "b.secret", &Secret::generate().unwrap());
    {
        let (a, b) = (Daemon::start(&a, 0), Daemon::start(&b, 1));
        a.peer_reason(0, "b has another secret");
        b.peer_reason(0, "a has another secret");
    }
    std::fs::remove_file(dir.path().join("b.secret")).unwrap();
    {
        let (a, _b) = (Daemon::start(&a, 0), Daemon::start(&b, 1));
        a.peer_reason(0, "b does not use TLS");
    }
    std::fs::rename(dir.path().join("a.secret"), dir.path().join("b.secret")).unwrap();
    let (a, b) = (Daemon::start(&a, 0), Daemon::start(&b, 1));
    a.peer_reason(0, "b accepts only encrypted connections");
    // A report in clear text has no effect.
    let told = tell_end(&a.config, &a.config.nodes[0], &a.config.nodes[1], 7);
    drop(told);
    drop(a);
    assert!(b.has_sent_nothing());
}

#[test]
fn a_node_does_not_pass_for_another_one() {
    let dir = TempDir::new().unwrap();
    let text = config_text(&dir, 3);
    secret(&dir, "pbx.secret", &Secret::generate().unwrap());
    let config = with(&text, &dir, "pbx.toml", "");
    let b = Daemon::start(&config, 1);
    let [a, to, c] = &config.nodes[..] else {
        panic!()
    };
    let name = |text: &str| Name::from(text).unwrap();
    let hello = Hello {
        version: WIRE_VERSION,
        level: replicator::wire::hello::FEATURE_LEVEL,
        encrypts: false,
        digest: config.digest(),
        resource: name("pbx"),
        from: name(&a.name),
        to: name(&to.name),
        nodes: config.node_list(),
        refusal: None,
    };
    // The hello claims to come from a, but the certificate is c's.
    let (_, answer) = greet(&config, c, to, &hello, WAIT).unwrap();
    let refusal = answer.refusal.expect("it is refused").to_string();
    assert!(refusal.contains("for another name"), "{refusal}");
    assert!(b.has_sent_nothing());
    let (_, answer) = greet(&config, a, to, &hello, WAIT).unwrap();
    assert_eq!(answer.refusal, None);
    assert!(connection(&b).is_some());
}

#[test]
fn a_cluster_goes_from_clear_to_encrypted_one_node_at_a_time() {
    let dir = TempDir::new().unwrap();
    let text = config_text(&dir, 2);
    let clear = "[tls]\ninsecure = true\n";
    let a = with(&text, &dir, "a.toml", clear);
    let b = with(&text, &dir, "b.toml", clear);
    for (file, config) in [("a.toml", &text), ("b.toml", &text)] {
        std::fs::write(dir.path().join(file), format!("{config}{clear}")).unwrap();
    }
    let (a, b) = (Daemon::start(&a, 0), Daemon::start(&b, 1));
    assert!(connection(&a).is_none() && connection(&b).is_none());
    for daemon in [&a, &b] {
        daemon.publish(|_| {});
    }
    let adjust = |daemon: &Daemon| {
        daemon.call(&Request::Adjust {
            discard_points: false,
            may_lose: Vec::new(),
            dry_run: false,
            timeout_ms: 1000,
        })
    };
    let new = Secret::generate().unwrap();
    secret(&dir, "b.secret", &new);
    let said = |daemon: &Daemon| match adjust(daemon) {
        Response::Done { notice, .. } => notice.unwrap(),
        other => panic!("{other:?}"),
    };
    assert!(said(&b).starts_with("changed: the TLS secret or certificates"));
    assert_eq!(said(&b), "nothing has changed\n");
    // The connection stays in clear text until both have the secret. Requiring TLS earlier would
    // isolate the node.
    std::fs::write(dir.path().join("b.toml"), &text).unwrap();
    let Response::Error(error) = adjust(&b) else {
        panic!()
    };
    assert!(
        error
            .message
            .contains("the connection with a is not encrypted yet"),
        "{error:?}"
    );
    secret(&dir, "a.secret", &new);
    assert!(!matches!(adjust(&a), Response::Error(_)));
    // On a busy machine, the nodes may have connected in clear text once more.
    for daemon in [&a, &b] {
        assert!((0..5).any(|_| connection(daemon).is_some()));
    }
    assert!(!matches!(adjust(&b), Response::Error(_)));
}
