use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::*;

pub(crate) mod key_updates;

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
pub(crate) fn pair(piece: usize) -> (Channel, Channel) {
    pair_of(&TLS13, piece)
}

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
fn keys_are_updated_at_the_limit_and_on_request() {
    let (client, server) = pair(5000);
    let ((mut client, ..), (mut server, ..)) = (client.into_parts(), server.into_parts());
    client.renew_after(3);
    let sent = bytes(100);
    let (mut renewed, mut asked) = (0, 0);
    for round in 0..20 {
        let mut record = vec![0; 1000];
        let start = client.renew(&mut record).unwrap();
        renewed += usize::from(start > 0);
        record[start + HEADER_BYTES..][..sent.len()].copy_from_slice(&sent);
        let end = start + client.seal(&mut record[start..], sent.len());
        let mut from = 0;
        while from < end {
            let opened = server.open(&mut record[from..end], 0).unwrap().unwrap();
            let payload = &record[from..from + opened.payload_bytes];
            assert!(payload.is_empty() || payload == sent);
            from += opened.record_bytes;
        }
        assert_eq!(from, end);
        if round % 5 == 0 {
            let mut request = server.ask_for_key();
            let opened = client.open(&mut request, 0).unwrap().unwrap();
            assert_eq!(
                (opened.record_bytes, opened.payload_bytes),
                (request.len(), 0)
            );
            asked += 1;
        }
    }
    assert!(renewed > asked, "{renewed} keys, {asked} were asked for");
}

#[test]
fn altered_dropped_and_replayed_records_are_rejected() {
    let damages: [fn(&mut Vec<u8>); 6] = [
        |sealed| sealed[0] = 22,
        |sealed| sealed[4] ^= 1,
        |sealed| sealed[HEADER_BYTES + 10] ^= 1,
        |sealed| *sealed.last_mut().unwrap() ^= 1,
        |sealed| {
            let second = sealed.len() / 2;
            sealed.drain(..second);
        },
        |sealed| {
            let second = sealed.len() / 2;
            let first = sealed[..second].to_vec();
            sealed.splice(second.., first);
        },
    ];
    let damages = [&TLS13, &TLS12].map(|version| damages.map(|damage| (version, damage)));
    for (which, (version, damage)) in damages.into_iter().flatten().enumerate() {
        let (mut client, mut server) = pair_of(version, 5000);
        let mut sealed = client.seal(&bytes(500)).unwrap();
        sealed.extend(client.seal(&bytes(500)).unwrap());
        damage(&mut sealed);
        // Add padding, because the receiver would wait for more input if the damage increased the
        // length field.
        sealed.resize(sealed.len() + 20_000, 0);
        assert_eq!(
            server.arrived(&sealed),
            Err(RecordError::Tampered),
            "{which}"
        );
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

#[test]
fn data_before_a_close_is_read_and_data_after_it_is_not() {
    for version in [&TLS13, &TLS12] {
        let (mut client, mut server) = pair_of(version, 5000);
        let sent = [
            client.seal(b"before").unwrap(),
            client.close(),
            client.seal(b"after").unwrap(),
        ];
        assert_eq!(server.arrived(&sent.concat()), Err(RecordError::Closed));
        assert_eq!(
            server.arrived(&client.seal(b"later").unwrap()),
            Err(RecordError::Closed)
        );
        assert_eq!(server.take(usize::MAX), b"before");
    }
}

#[test]
fn a_header_is_refused_at_once_if_no_record_can_have_its_length() {
    let most = RECORD_BYTES_MAX - HEADER_BYTES;
    for (length, waits) in [(16, false), (17, true), (most, true), (most + 1, false)] {
        let header = [23, 3, 3, (length >> 8) as u8, length as u8];
        assert_eq!(pair(5000).1.arrived(&header).is_ok(), waits, "{length}");
    }
}

#[test]
fn only_a_well_formed_key_update_lets_a_connection_continue() {
    use crate::tls::records::{ALERT, HANDSHAKE, KeyUpdate};
    let decode = |kind, payload: &[u8]| KeyUpdate::decode(kind, payload).map(|u| u.requests_update);
    assert_eq!(decode(HANDSHAKE, &[24, 0, 0, 1, 0]), Ok(false));
    assert_eq!(decode(HANDSHAKE, &[24, 0, 0, 1, 1]), Ok(true));
    assert_eq!(decode(ALERT, &[2, 40]), Err(RecordError::Alert(40)));
    for payload in [[24, 0, 0, 1, 2], [4, 0, 0, 1, 0], [24, 0, 0, 2, 0]] {
        assert_eq!(decode(HANDSHAKE, &payload), Err(RecordError::Unexpected));
    }
}
