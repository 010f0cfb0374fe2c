//! `replctl web`: a web page that shows the replicated disk, its hosts and their services, and lets
//! users start and stop those services.
//!
//! The web server runs on every node, and each instance shows the whole cluster. It is a separate
//! process from `repld`, so a fault in it does not affect the disk. It keeps only logins and the
//! charts' minutes, in memory.
//!
//! - **Disk status:** [`disks`] and [`points`] poll the `repld` of every node.
//! - **Host reports:** each web server collects the services, phones and history of its own host
//!   ([`host`]). The other web servers request that report ([`hosts`]), and authenticate with a key
//!   derived from the shared config ([`trust`]).
//! - **HTML:** [`view`] renders the full page or its parts. The page's script replaces changed
//!   parts without interpreting them.
//!
//! Nothing is polled unless a browser is showing the page.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

mod app;
mod board;
mod client;
mod command;
mod disks;
mod facts;
mod forms;
mod host;
mod hosts;
mod load;
mod login;
mod orders;
mod password;
mod points;
mod responses;
mod routes;
mod server;
mod services;
mod sessions;
#[cfg(test)]
mod tests;
mod throttle;
pub mod timeline;
mod tls;
mod trust;
mod view;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use repl_base::Failure;
use repl_cluster::config::{Config, Node, Web};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

pub use password::hash_password;

/// Serves the page until SIGTERM or SIGINT. Returns `Ok` at once if the config has no `[web]`
/// section, so that the same systemd unit works on every host.
pub fn run(config: &Config, node: &Node) -> Result<(), Failure> {
    let (Some(web), Some(address)) = (&config.web, node.web_listen) else {
        eprintln!(
            "replctl: {} has no [web] section, so the web page is off",
            config.file.display()
        );
        return Ok(());
    };
    repl_base::nodes::private_files::close(config, node);
    let failed = |what: &str, error: &dyn std::fmt::Display| failed!("{what}: {error}");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| failed("cannot start the web server", &error))?;
    runtime.block_on(async {
        let listeners = listen(node, address).await?;
        let acceptor = tls::Acceptor::of(config, node).map_err(|error| failed("[web]", &error))?;
        let app = start(config, node, web)
            .map_err(|error| failed("cannot generate random numbers", &error))?;
        let mut ends = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
        let [Ok(terminate), Ok(interrupt)] = &mut ends else {
            bail!("cannot install signal handlers");
        };
        eprintln!(
            "replctl: serving the web page of {} at {}://{address}/",
            node.name,
            if acceptor.is_some() { "https" } else { "http" }
        );
        repl_operate::outdated::publish_config(config, node);
        let router = routes::router(app);
        let serve = |listener| server::serve(listener, router.clone(), acceptor.clone());
        tokio::select! {
            _ = join_all(listeners.into_iter().map(serve)) => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        Ok(())
    })
}

/// Binds `address`. Other nodes connect to this node's own addresses, so those of the other IP
/// version are bound as well.
async fn listen(node: &Node, address: SocketAddr) -> Result<Vec<TcpListener>, Failure> {
    let failed =
        |address, error| failed!("cannot listen on {address}: {error}. Check listen under [web]");
    let first = TcpListener::bind(address).await;
    let mut listeners = vec![first.map_err(|error| failed(address, error))?];
    let all = hosts::addresses(node).into_iter();
    for own in all.filter(|own| own.is_ipv6() != address.is_ipv6()) {
        match TcpListener::bind(own).await {
            Ok(listener) => listeners.push(listener),
            // `[::]` usually covers IPv4 too.
            Err(error) if error.kind() == ErrorKind::AddrInUse && address.is_ipv6() => {}
            // The page must start while the network of a spare address is down.
            Err(error) if Some(own) != node.web_address() => {
                eprintln!("replctl: warning: {}", failed(own, error));
            }
            Err(error) => return Err(failed(own, error)),
        }
    }
    Ok(listeners)
}

/// Starts the tasks that poll all nodes, and returns the server's shared state.
fn start(config: &Config, node: &Node, web: &Web) -> Result<Arc<app::App>, getrandom::Error> {
    let me = config.node(&node.name).map_or(0, |(index, _)| index);
    let board = Arc::new(board::Board::new(config.clone(), me));
    let host = Arc::new(host::Host::new(config, node));
    let trust = Arc::new(trust::Trust::new(&config.resource, web)?);
    for index in 0..config.nodes.len() {
        tokio::spawn(disks::follow(Arc::clone(&board), index));
        tokio::spawn(points::follow(Arc::clone(&board), index));
        tokio::spawn(hosts::follow(
            Arc::clone(&board),
            Arc::clone(&host),
            Arc::clone(&trust),
            index,
        ));
    }
    Ok(Arc::new(app::App::new(board, host, trust, web)))
}
