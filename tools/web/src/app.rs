//! The state that requests share, and the rules for viewing the page.

use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use repl_base::system::mutex::lock;
use repl_cluster::config::{Web, WebRead};

use super::board::Board;
use super::client::Client;
use super::host::Host;
use super::login::Logins;
use super::orders::Orders;
use super::sessions::{Cause, Session, Sessions};
use super::trust::Trust;

/// The state of one web server.
pub(super) struct App {
    pub(super) board: Arc<Board>,
    pub(super) host: Arc<Host>,
    pub(super) trust: Arc<Trust>,
    pub(super) logins: Arc<Logins>,
    pub(super) sessions: Mutex<Sessions>,
    pub(super) orders: Mutex<Orders>,
    pub(super) read: WebRead,
    /// The name of the session cookie.
    pub(super) cookie: String,
    /// The name of the cookie that ties a login form to the browser that loaded it.
    pub(super) login_cookie: String,
    /// Hashes the parts of the page, so that unchanged parts are not sent again.
    pub(super) part_key: RandomState,
    /// Lets tests advance the clock of sessions.
    #[cfg(test)]
    pub(super) skipped: Mutex<std::time::Duration>,
}

impl App {
    pub(super) fn new(board: Arc<Board>, host: Arc<Host>, trust: Arc<Trust>, web: &Web) -> Self {
        // Browsers share cookies between all ports of a host name. Two clusters behind SSH tunnels
        // can have the same resource and node names, so the name needs more than those.
        let node = board.node();
        let label = trust.label(&format!("{} {}", node.name, node.address));
        let cookie = format!("replicator-{}-{}-{label}", node.resource, node.name);
        Self {
            board,
            host,
            trust,
            logins: Logins::new(&web.passwords),
            sessions: Mutex::default(),
            orders: Mutex::default(),
            read: web.read,
            login_cookie: format!("{cookie}-login"),
            cookie,
            part_key: RandomState::new(),
            #[cfg(test)]
            skipped: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Instant {
        let now = Instant::now();
        #[cfg(test)]
        let now = now + *lock(&self.skipped);
        now
    }

    /// Returns the client's session. A browser can hold several session cookies, for example one
    /// from HTTP and one from HTTPS.
    pub(super) fn session(&self, client: &Client, cause: Cause) -> Option<Session> {
        let (mut sessions, now) = (lock(&self.sessions), self.now());
        let mut cookies = client.cookies(&self.cookie);
        cookies.find_map(|cookie| sessions.find(&cookie, cause, now))
    }

    /// Ends every session whose cookie the client sent.
    pub(super) fn close_sessions(&self, client: &Client) {
        while let Some(session) = self.session(client, Cause::Refresh) {
            lock(&self.sessions).close(&session);
        }
    }

    /// Whether the client may view the page. Viewing without a login requires a host name that can
    /// only belong to this host. Otherwise another site could point its own name at this address
    /// and read the page (DNS rebinding).
    pub(super) fn may_view(&self, session: Option<&Session>, client: &Client) -> bool {
        session.is_some() || (self.read == WebRead::Anyone && self.is_own_name(client.host_name()))
    }

    fn is_own_name(&self, name: &str) -> bool {
        let ip = name.trim_matches(['[', ']']).parse::<IpAddr>();
        let own = repl_base::system::host::host_name().unwrap_or_default();
        let names = ["localhost", &self.board.node().name, &own];
        ip.is_ok() || names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }
}
