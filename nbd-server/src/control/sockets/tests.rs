//! Listeners that move, and socket files that disappear.

use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;

use repl_cluster::admin::Code;

use super::*;
use crate::control::testing::{Bench, until};

/// Returns a bench whose node has a `run_dir` of its own, a free port and a metrics socket.
fn bench() -> Bench {
    let bench = Bench::new(1);
    bench.configure(|config| {
        let node = &mut config.nodes[0];
        node.address.set_port(0);
        node.run_dir = bench.site.path("run");
        node.metrics_listen = Some(MetricsListen::Unix(bench.site.path("metrics")));
    });
    bench
}

struct Listening(Rc<Sockets>, mpsc::Receiver<(Door, Stream)>);

impl Listening {
    fn start(bench: &Bench) -> Self {
        let (sender, accepted) = mpsc::channel(8);
        let sockets = Rc::new(Sockets::new(&bench.cx, sender));
        sockets
            .start(Listeners::bind(&bench.cx.node()).unwrap())
            .unwrap();
        Self(sockets, accepted)
    }

    /// Connects as soon as something listens at `path`, and returns where the connection arrives.
    async fn door(&mut self, path: &Path) -> Door {
        until(|| UnixStream::connect(path).is_ok()).await;
        self.1.recv().await.unwrap().0
    }
}

#[test]
fn deleted_and_replaced_sockets_return_with_their_own_doors() {
    let bench = bench();
    let (node, metrics) = (bench.cx.node(), bench.site.path("metrics"));
    bench.run(async {
        let mut listening = Listening::start(&bench);
        for file in listen::socket_files(&node) {
            fs::remove_file(file).unwrap();
        }
        // Another program has left a socket of the same name.
        drop(UnixListener::bind(node.nbd_socket()).unwrap());
        assert_eq!(listening.door(&node.admin_socket()).await, Door::Admin);
        assert_eq!(listening.door(&node.nbd_socket()).await, Door::Nbd);
        assert_eq!(listening.door(&metrics).await, Door::Metrics);
        assert_eq!(bench.codes(), []);

        listening.0.remove_files();
        assert!(
            listen::socket_files(&node)
                .iter()
                .all(|file| !file.exists())
        );
    });
}

#[test]
fn a_blocked_run_dir_is_a_finding_until_it_is_free_and_spare_sockets_serve_meanwhile() {
    let bench = bench();
    let node = bench.cx.node();
    let spare = node.data_dir.join(SPARE_DIR);
    bench.run(async {
        let mut listening = Listening::start(&bench);
        fs::remove_dir_all(&node.run_dir).unwrap();
        fs::write(&node.run_dir, "").unwrap();
        until(|| bench.codes() == [Code::SocketLost]).await;
        assert_eq!(fs::read_link(node.run_link()).unwrap(), spare);

        fs::remove_file(&node.run_dir).unwrap();
        until(|| bench.codes().is_empty()).await;
        for socket in [node.admin_socket(), spare.join("admin.sock")] {
            assert_eq!(listening.door(&socket).await, Door::Admin);
        }
    });
}

#[test]
fn spare_sockets_do_not_create_a_deleted_data_dir() {
    let bench = bench();
    let node = bench.cx.node();
    bench.run(async {
        let _listening = Listening::start(&bench);
        fs::remove_dir_all(&node.data_dir).unwrap();
        fs::remove_dir_all(&node.run_dir).unwrap();
        fs::write(&node.run_dir, "").unwrap();
        until(|| bench.codes() == [Code::SocketLost]).await;
        assert!(!node.data_dir.exists());
    });
}

#[test]
fn listeners_move_all_together_or_not_at_all() {
    let bench = bench();
    let (before, old, new) = (
        bench.cx.node(),
        bench.site.path("metrics"),
        bench.site.path("new"),
    );
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = port.local_addr().unwrap();
    let now = Node {
        nbd_listen: Some(address),
        metrics_listen: Some(MetricsListen::Unix(new.clone())),
        ..before.clone()
    };
    bench.run(async {
        let mut listening = Listening::start(&bench);
        // First the port is taken, and then the path.
        assert!(listening.0.move_to(&before, &now).is_err());
        drop(port);
        fs::write(&new, "").unwrap();
        assert!(listening.0.move_to(&before, &now).is_err());
        assert!(listening.0.nbd_tcp.borrow().is_none());
        assert_eq!(listening.door(&old).await, Door::Metrics);

        fs::remove_file(&new).unwrap();
        // The port may have been given to another test by now.
        let now = Node {
            nbd_listen: Some(before.address),
            ..now
        };
        listening.0.move_to(&before, &now).unwrap();
        bench.configure(|config| config.nodes[0] = now.clone());
        assert_eq!(listening.door(&new).await, Door::Metrics);
        assert!(!old.exists() && before.admin_socket().exists());
        assert!(listening.0.nbd_tcp.borrow().is_some());

        listening.0.move_to(&now, &before).unwrap();
        assert!(listening.0.nbd_tcp.borrow().is_none());
    });
}
