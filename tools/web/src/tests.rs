//! Tests of the web server from the viewpoint of a browser, another site and another host.

mod browser;
mod commands;
mod connections;
mod logins;
mod proxies;

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tempfile::TempDir;

use self::browser::Browser;
use super::app::App;
use super::facts::Action;
use super::routes::router;
use super::server::Peer;
use super::*;

const PASSWORD: &str = "right";
const ADDRESS: &str = "127.0.0.1:9784";

/// Returns a config with two nodes, whose `repld` is not running, and one service. The service
/// counts as running while the file `runs` exists in `dir`.
pub(super) fn config(dir: &Path, port: u16, password: &str, read: &str) -> Config {
    let hash = login::hash(password).unwrap();
    let dir = dir.display();
    let node = |name: &str, port: u16| {
        format!(
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\ndata_dir = \"{dir}/{name}\"\nrun_dir = \"{dir}/{name}\"\n"
        )
    };
    let text = format!(
        "resource = \"pbx\"\n{}{}[[volume]]\nname = \"db\"\nsize = \"64MiB\"\n[journal]\nsize = \"64MiB\"\n[web]\nlisten = \"127.0.0.1:{port}\"\n\
         read = \"{read}\"\n[web.passwords]\nanna = \"{hash}\"\n[[web.service]]\nname = \"sip\"\nstatus = \"test -e '{dir}/runs'\"\n\
         start = \"touch '{dir}/runs'\"\nstop = \"rm '{dir}/runs'\"\n",
        node("a", 1),
        node("b", 2)
    );
    Config::parse(Path::new("pbx.toml"), &text).unwrap()
}

/// A test fixture with one web server and one running service.
struct Scene {
    dir: TempDir,
    config: Config,
    app: Arc<App>,
}

impl Scene {
    fn new(read: &str) -> Self {
        Self::with_password(read, PASSWORD)
    }

    fn with_password(read: &str, password: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), 9784, password, read);
        for name in ["a", "b"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        std::fs::write(dir.path().join("runs"), "").unwrap();
        let app = app(&config, 0);
        Self { dir, config, app }
    }

    fn runs(&self) -> bool {
        self.dir.path().join("runs").exists()
    }

    /// Advances the clock of sessions and tokens.
    fn skip(&self, time: Duration) {
        *repl_base::system::mutex::lock(&self.app.skipped) += time;
    }

    fn history(&self) -> Vec<String> {
        let events =
            repl_cluster::node::history::read_since(&self.config.nodes[0], std::time::UNIX_EPOCH);
        events.unwrap().iter().map(ToString::to_string).collect()
    }
}

fn app(config: &Config, me: usize) -> Arc<App> {
    start(config, &config.nodes[me], config.web.as_ref().unwrap()).unwrap()
}

#[tokio::test]
async fn viewing_needs_a_login_unless_the_config_allows_anyone() {
    let mut browser = Browser::new(&Scene::new("login"));
    let page = browser.get("/").await.text;
    assert!(
        page.contains("type=\"password\"") && !page.contains("id=\"nodes\""),
        "{page}"
    );
    browser.get("/live").await.assert(403, "");
    let page = browser.logged_in().await.get("/").await;
    let policy = page.headers["content-security-policy"].to_str().unwrap();
    assert!(
        policy.starts_with("default-src 'none'; script-src 'self';"),
        "{policy}"
    );
    page.assert(200, "id=\"nodes\"");

    let open = Scene::new("anyone");
    for (host, is_shown) in [
        (ADDRESS, true),
        ("localhost:9784", true),
        ("a", true),
        ("[::1]:9784", true),
        ("elsewhere.example", false),
        ("", false),
    ] {
        let page = Browser::new(&open).with("host", host).get("/").await.text;
        assert_eq!(page.contains("id=\"nodes\""), is_shown, "{host}");
    }
}

#[tokio::test]
async fn hosts_ask_each_other_and_nobody_else_can() {
    let scene = Scene::new("login");
    // Bind a free port first. Then configure node b with that port and a non-loopback address, so
    // that it uses TLS.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut config = scene.config.clone();
    config.nodes[1].web_listen = Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    let acceptor = tls::Acceptor::of(&config, &config.nodes[1]).unwrap();
    assert!(acceptor.is_some());
    tokio::spawn(server::serve(listener, router(app(&config, 1)), acceptor));
    let kept = scene.dir.path().join("b/page.pem");
    let mode = std::fs::metadata(&kept).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let before = std::fs::read(&kept).unwrap();
    tls::Acceptor::of(&config, &config.nodes[1]).unwrap();
    assert_eq!(
        std::fs::read(&kept).unwrap(),
        before,
        "people would be asked again"
    );

    let (a, b) = (&config.nodes[0], &config.nodes[1]);
    let stop = |trust: Arc<trust::Trust>| async move {
        hosts::act(&trust, a, b, "sip".into(), Action::Stop, "anna".into()).await
    };
    let web =
        |config: &Config| Arc::new(trust::Trust::new("pbx", config.web.as_ref().unwrap()).unwrap());
    let other = super::tests::config(scene.dir.path(), 9784, "another", "login");
    let refused = stop(web(&other)).await.unwrap_err();
    assert!(
        refused.contains("Copy the same config file to every host") && scene.runs(),
        "{refused}"
    );
    assert_eq!(stop(web(&config)).await, Ok(()));
    assert!(!scene.runs());
    let again = stop(web(&config)).await.unwrap_err();
    assert!(again.contains("runs"), "{again}");

    // A host's report is fetched through the same authenticated requests.
    let board = Arc::new(board::Board::new(config.clone(), 0));
    let host = Arc::new(host::Host::new(&config, a));
    tokio::spawn(hosts::follow(Arc::clone(&board), host, web(&config), 1));
    let known = async {
        loop {
            match board.view().await[1].host.clone() {
                Some(Ok(facts)) if !facts.history.is_empty() => break facts,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let facts = tokio::time::timeout(Duration::from_secs(60), known)
        .await
        .unwrap();
    assert!(
        facts
            .history
            .iter()
            .any(|line| line.text == "anna: stop sip: done"),
        "{facts:?}"
    );
}
