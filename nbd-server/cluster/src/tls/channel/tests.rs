use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::*;
use crate::tls::records::PAYLOAD_BYTES_MAX;

fn certificate(
    issuer: &Issuer<'_, KeyPair>,
) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["pbx-a".to_owned()]).unwrap();
    let signed = params.signed_by(&key, issuer).unwrap();
    (
        vec![signed.der().clone()],
        key.serialize_der().try_into().unwrap(),
    )
}

/// Returns the configs of a client and a server that trust each other.
fn configs(version: &'static SupportedProtocolVersion) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let root = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).unwrap();
    let roots = Arc::new(roots);
    let provider = Arc::new(crate::tls::identity::provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let (chain, key) = certificate(&issuer);
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain, key)
        .unwrap();
    server.enable_secret_extraction = true;
    server.send_tls13_tickets = 0;
    let (chain, key) = certificate(&issuer);
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    client.enable_secret_extraction = true;
    (Arc::new(client), Arc::new(server))
}

fn server_name() -> ServerName<'static> {
    ServerName::try_from("pbx-a").unwrap()
}

/// Returns the handshakes of a client and a server that trust each other.
fn handshakes(version: &'static SupportedProtocolVersion) -> (Handshake, Handshake) {
    let (client, server) = configs(version);
    (
        Handshake::client(client, server_name()).unwrap(),
        Handshake::server(server).unwrap(),
    )
}

/// Returns both ends of an encrypted connection. The handshake is delivered in pieces of `piece`
/// bytes.
fn pair_of(version: &'static SupportedProtocolVersion, piece: usize) -> (Channel, Channel) {
    let (mut client, mut server) = handshakes(version);
    let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
    let (mut is_client_done, mut is_server_done) = (false, false);
    for _ in 0..10_000 {
        if is_client_done && is_server_done && to_client.is_empty() && to_server.is_empty() {
            assert!(server.certificate().is_some() && client.certificate().is_some());
            return (client.finish().unwrap(), server.finish().unwrap());
        }
        let next = |from: &mut Vec<u8>| from.drain(..piece.min(from.len())).collect::<Vec<u8>>();
        let arrived = next(&mut to_client);
        is_client_done = client.advance(&arrived, &mut to_server).unwrap();
        let arrived = next(&mut to_server);
        is_server_done = server.advance(&arrived, &mut to_client).unwrap();
    }
    panic!("no end");
}

fn bytes(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

#[test]
fn data_arrives_intact_in_any_fragmentation() {
    for (version, piece) in [(&TLS13, 1), (&TLS13, 7), (&TLS13, 5000), (&TLS12, 5000)] {
        let (mut client, mut server) = pair_of(version, piece);
        for length in [
            1,
            28,
            4096,
            PAYLOAD_BYTES_MAX,
            PAYLOAD_BYTES_MAX + 1,
            70_000,
        ] {
            let sent = bytes(length);
            let sealed = client.seal(&sent).unwrap();
            assert!(sealed.len() > length);
            let mut received = Vec::new();
            for part in sealed.chunks(piece) {
                server.arrived(part).unwrap();
                received.extend(server.take(1000));
            }
            received.extend(server.take(usize::MAX));
            assert_eq!(received, sent);
            client.arrived(&server.seal(&sent).unwrap()).unwrap();
            assert_eq!(client.take(usize::MAX), sent);
        }
    }
}

#[test]
fn an_untrusted_server_is_refused_with_an_alert() {
    let ((mut client, _), (_, mut server)) = (handshakes(&TLS13), handshakes(&TLS13));
    let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
    assert!(!client.advance(&[], &mut to_server).unwrap());
    assert!(!server.advance(&to_server, &mut to_client).unwrap());
    to_server.clear();
    let refused = client.advance(&to_client, &mut to_server).unwrap_err();
    assert!(
        matches!(refused, rustls::Error::InvalidCertificate(_)),
        "{refused}"
    );
    let told = server.advance(&to_server, &mut to_client).unwrap_err();
    assert!(matches!(told, rustls::Error::AlertReceived(_)), "{told}");
}
