//! Requests over real sockets.

use repl_testing::assert_contains;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

async fn exchange(mut stream: impl tls::Stream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    reply
}

#[tokio::test]
async fn head_requests_and_large_cookies_are_served() {
    let scene = Scene::new("login");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(server::serve(listener, router(scene.app), None));
    let cookies = format!("Cookie: other={}\r\n", "x".repeat(1000)).repeat(150);
    let request = format!("HEAD / HTTP/1.0\r\n{cookies}\r\n");
    let reply = exchange(TcpStream::connect(address).await.unwrap(), &request).await;
    assert!(
        reply.starts_with("HTTP/1.0 200") && reply.ends_with("\r\n\r\n"),
        "{reply}"
    );
}

/// Returns a connection to a page on the network, from another host.
async fn from_the_network() -> TcpStream {
    let mut scene = Scene::new("anyone");
    scene.config.nodes[0].web_listen = Some((Ipv4Addr::UNSPECIFIED, 9784).into());
    let acceptor = tls::Acceptor::of(&scene.config, &scene.config.nodes[0]);
    let acceptor = acceptor.unwrap().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    tokio::spawn(async move {
        let from = Ipv4Addr::new(192, 0, 2, 1).into();
        let accepted = acceptor.accept(stream, from, router(scene.app)).await;
        let (stream, _, router) = accepted.unwrap();
        let server = hyper::server::conn::http1::Builder::new();
        let stream = hyper_util::rt::TokioIo::new(stream);
        server
            .serve_connection(stream, TowerToHyperService::new(router))
            .await
    });
    client
}

#[tokio::test]
async fn a_proxy_that_sends_plain_http_is_told_what_to_change() {
    for request in [
        "GET / HTTP/1.0\r\nHost: pbx.example\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: pbx.example\r\nX-Forwarded-For: 10.0.0.9\r\nConnection: close\r\n\r\n",
    ] {
        let reply = exchange(from_the_network().await, request).await;
        assert_contains(&reply, &[" 400 ", "proxy_pass"]);
    }
}

#[tokio::test]
async fn plain_http_from_the_network_is_redirected_to_https() {
    let request = "GET / HTTP/1.1\r\nHost: [2001:db8::1]:9784\r\nConnection: close\r\n\r\n";
    let reply = exchange(from_the_network().await, request).await;
    assert!(reply.starts_with("HTTP/1.1 307"), "{reply}");
    assert_contains(&reply, &["location: https://[2001:db8::1]:9784/\r\n"]);
}

#[tokio::test]
async fn another_web_server_is_reached_at_its_spare_address() {
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let spare = listener.local_addr().unwrap();
    let text = "resource = 'pbx'\n[journal]\nsize = '64MiB'\n\
        [[volume]]\nname = 'db'\nsize = '64MiB'\n[[node]]\nname = 'a'\n\
        address = '127.0.0.3:1'\nspare_addresses = ['127.0.0.2:1']\ndata_dir = '/d'\nrun_dir = '/r'\n";
    let config = repl_cluster::config::Config::parse("/pbx.toml".as_ref(), text).unwrap();
    let mut node = config.nodes[0].clone();
    node.web_listen = Some((Ipv4Addr::UNSPECIFIED, spare.port()).into());
    let addresses = crate::hosts::addresses(&node);
    assert_eq!(addresses, [(node.address.ip(), spare.port()).into(), spare]);
    let stream = crate::hosts::dial(&node, &node).await.unwrap();
    assert_eq!(stream.peer_addr().unwrap(), spare);
    node.web_listen = Some(spare);
    assert_eq!(crate::hosts::addresses(&node), [spare]);
}

#[tokio::test]
async fn a_node_with_an_ipv6_address_listens_there_too() {
    let mut node = Scene::new("login").config.nodes[0].clone();
    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    (node.address, node.web_listen) = ("[::1]:1".parse().unwrap(), Some(any));
    let listeners = listen(&node, any).await;
    if TcpListener::bind("[::1]:0").await.is_err() {
        // On a host without IPv6, the failure shows that the address was tried.
        let failure = listeners.unwrap_err().line();
        return assert!(failure.starts_with("cannot listen on [::1]:0"), "{failure}");
    }
    let listeners = listeners.unwrap();
    let bound = listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap().ip());
    assert_eq!(bound.collect::<Vec<_>>(), [any.ip(), node.address.ip()]);
}
