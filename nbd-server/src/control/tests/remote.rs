//! Tests of status requests from other nodes.

use std::net::{SocketAddr, TcpListener};

use repl_cluster::admin::client::ClientError;

use super::*;
use crate::control::REMOTE_CONNECTIONS_MAX;

fn connect(config: &Config, from: usize, to: usize) -> Result<Client, ClientError> {
    Client::connect_remote(config, &config.nodes[from], &config.nodes[to])
}

fn refusal(config: &Config) -> String {
    match connect(config, 0, 1) {
        Err(error) => error.to_string(),
        Ok(_) => panic!("it is not refused"),
    }
}

fn node_of(response: Response) -> String {
    match response {
        Response::Status(status) => status.node.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn remote_clients_get_the_status_and_nothing_else() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 3);
    let b = Daemon::start(&config, 1);
    // The status is also available from a StandAlone node, and to a client with a different config.
    for peer in [0, 2] {
        let peer = NodeId(peer);
        let alone = ToControl::Reach {
            peer,
            wanted: false,
        };
        b.to_control.send(alone).unwrap();
    }
    let mut differs = Config::clone(&config);
    differs.nodes.remove(2);
    let mut client = connect(&differs, 0, 1).unwrap();
    for _ in 0..2 {
        assert_eq!(node_of(client.request(&Request::Status).unwrap()), "b");
    }
    client.submit(&Request::Watch).unwrap();
    assert_eq!(node_of(client.receive(Some(WAIT)).unwrap()), "b");
    b.publish(|snapshot| snapshot.view.role = Role::Primary);
    let began = Instant::now();
    while !matches!(client.receive(Some(WAIT)).unwrap(), Response::Status(s) if s.role == repl_cluster::admin::Role::Primary)
    {
        assert!(began.elapsed() < WAIT);
    }

    for request in [
        Request::Events,
        Request::ResumeIo,
        Request::Demote { force: true },
        Request::Adjust {
            discard_points: false,
            may_lose: Vec::new(),
            dry_run: true,
            timeout_ms: 0,
        },
    ] {
        let Response::Error(error) = connect(&config, 0, 1).unwrap().request(&request).unwrap()
        else {
            panic!("{request:?} is done")
        };
        assert!(
            error.message.contains("on the host of b"),
            "{}",
            error.message
        );
    }
    assert!(b.has_sent_nothing());
}

#[test]
fn remote_status_connections_are_bounded_and_lock_nobody_out() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let b = Daemon::start(&config, 1);
    let watch = || {
        let mut client = connect(&config, 0, 1).unwrap();
        client.submit(&Request::Watch).unwrap();
        let first = client.receive(Some(WAIT)).unwrap();
        (client, first)
    };
    let watching: Vec<_> = (0..REMOTE_CONNECTIONS_MAX).map(|_| watch()).collect();
    assert!(
        watching
            .iter()
            .all(|(_, first)| matches!(first, Response::Status(_)))
    );
    let (_, Response::Error(error)) = watch() else {
        panic!("there is no bound")
    };
    assert!(error.message.contains("too many"), "{}", error.message);
    // Clients that send their hello and then stay idle do not hold a slot for ever.
    let silent: Vec<_> = (0..3 * REMOTE_CONNECTIONS_MAX)
        .map(|_| connect(&config, 0, 1).unwrap())
        .collect();
    assert!(matches!(b.call(&Request::Status), Response::Status(_)));
    let _a = Daemon::start(&config, 0);
    assert!(matches!(b.next(), ToData::Peer { .. }));
    drop((silent, watching));
    let began = Instant::now();
    while !matches!(watch().1, Response::Status(_)) {
        assert!(began.elapsed() < WAIT);
    }
}

/// Binds an address, waiting until its previous listener has closed.
fn bound(address: SocketAddr) -> TcpListener {
    let began = Instant::now();
    loop {
        match TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(error) => assert!(began.elapsed() < WAIT, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Answers the query of one connection with the hello that `answer` returns.
fn answering(address: SocketAddr, answer: impl Fn(Hello) -> Hello + Send + 'static) {
    let listener = bound(address);
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut question = [0; HELLO_BYTES];
        stream.read_exact(&mut question).unwrap();
        let answer = answer(Hello::decode(&question).unwrap()).encode();
        stream.write_all(&answer).unwrap();
    });
}

#[test]
fn a_failed_remote_query_names_its_cause() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let text = refusal(&config);
    assert!(
        text.contains("connection refused: repld is not running there"),
        "{text}"
    );
    assert!(text.contains("on b: systemctl start repld@pbx"), "{text}");

    let name = |text: &str| Name::from(text).unwrap();
    let of_b = move |question: Hello| Hello {
        resource: name("pbx"),
        from: name("b"),
        to: name(""),
        ..question
    };
    // A node with a secret refuses a query in clear text.
    answering(config.nodes[1].address, move |question| {
        assert_ne!(question.resource.as_str(), "pbx");
        let why = question.refusal.unwrap();
        Hello {
            level: 0,
            ..of_b(question)
        }
        .refuse(&format!("the peer refused: {why}"))
    });
    let text = refusal(&config);
    assert!(text.contains("has no secret beside it"), "{text}");

    answering(config.nodes[1].address, move |question| Hello {
        from: name("c"),
        refusal: None,
        ..of_b(question)
    });
    let text = refusal(&config);
    assert!(
        text.contains("node \"c\" answered at the address"),
        "{text}"
    );
    answering(config.nodes[1].address, move |question| Hello {
        from: name("c"),
        ..of_b(question)
    });
    let silence = Client::query_remote(&config, &config.nodes[0], &config.nodes[1]).unwrap_err();
    let wrong = silence.wrong_address.expect("the verdict gets a code");
    assert_eq!((wrong.host.as_str(), wrong.to_string()), ("a", silence.why));
    answering(config.nodes[1].address, move |question| Hello {
        resource: name("other"),
        refusal: None,
        ..of_b(question)
    });
    let text = refusal(&config);
    assert!(text.contains("node of resource \"other\""), "{text}");

    // This node accepts connections, but never answers.
    let hung = bound(config.nodes[1].address);
    let text = refusal(&config);
    assert!(text.contains("no answer within"), "{text}");
    drop(hung);
}

#[test]
fn an_ended_term_is_accepted_only_from_the_host_of_that_node() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 3);
    let b = Daemon::start(&config, 1);
    let tell = |config: &Config, from: usize| {
        repl_cluster::admin::remote::tell_end(config, &config.nodes[from], &config.nodes[1], 7)
    };
    // Reports from another resource, or in the receiver's own name, are refused.
    let mut other = Config::clone(&config);
    other.resource = "other".into();
    let text = tell(&other, 0).unwrap_err().to_string();
    assert!(text.contains("resource"), "{text}");
    assert!(tell(&config, 1).is_err());
    tell(&config, 2).unwrap();
    let (peer, epoch) = (NodeId(2), Epoch(7));
    assert_eq!(b.next_command().0, AdminCommand::TermEnded { peer, epoch });
    assert!(!b.unread().iter().any(is_command));
}
