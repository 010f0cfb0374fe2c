//! Turns TLS handshake errors into messages with a cause and a remedy.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};

use super::files::date;
use crate::config::Node;

/// Returns the cause and the remedy for a TLS error on a connection with `peer`.
pub fn explain(error: &Error, peer: &str) -> String {
    use AlertDescription as Alert;
    let other_secret = || {
        format!(
            "{peer} has another secret, or certificates from another authority: `replctl certs` must print the same fingerprint on both hosts"
        )
    };
    match error {
        Error::InvalidCertificate(error) => certificate(error, peer).unwrap_or_else(other_secret),
        Error::AlertReceived(alert) => match alert {
            Alert::UnknownCA | Alert::DecryptError | Alert::AccessDenied => other_secret(),
            Alert::CertificateExpired => format!(
                "{peer} rejects this node's certificate as not valid now: the clock of this host or of {peer} is wrong (compare `date`), or the certificate expired (run `replctl certs`)"
            ),
            Alert::CertificateRequired => {
                format!("{peer} got no certificate: it requires one that its authority has signed")
            }
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
                format!("{peer} refuses this node's certificate: run `replctl check` for the cause")
            }
            other => format!("{peer} ended the TLS handshake: {other:?}"),
        },
        Error::NoCertificatesPresented => {
            format!("{peer} presented no certificate: create one with `replctl certs client NAME`")
        }
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => format!(
            "{peer} does not use TLS: give it this host's secret (`replctl certs` shows how)"
        ),
        Error::PeerIncompatible(_) => format!("{peer} does not support TLS 1.3 ({error})"),
        other => format!("TLS with {peer} failed: {other}"),
    }
}

/// Like [`explain()`], for an I/O error that wraps a TLS error. Returns `None` for any other I/O
/// error.
pub fn explain_io(error: &io::Error, peer: &str) -> Option<String> {
    let tls = error.get_ref()?.downcast_ref()?;
    Some(explain(tls, peer))
}

/// Whether a handshake has failed because the hosts have different secrets or authorities.
pub(crate) fn is_other_secret(error: &io::Error) -> bool {
    use AlertDescription::{AccessDenied, DecryptError, UnknownCA};
    match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(Error::InvalidCertificate(error)) => certificate(error, "").is_none(),
        Some(Error::AlertReceived(UnknownCA | DecryptError | AccessDenied)) => true,
        _ => false,
    }
}

/// Like [`explain_io`], for a connection that this host has dialled.
pub fn explain_dialling(error: &io::Error, to: &Node) -> Option<String> {
    let name = &to.name;
    match error.get_ref()?.downcast_ref()? {
        Error::AlertReceived(AlertDescription::AccessDenied) if to.runs_repl_witness() => {
            Some(format!(
                "{name} does not serve this cluster, or has an old certificate: pass the output of `replctl certs witness` to `repl-witness add` on its host"
            ))
        }
        other => Some(explain(other, name)),
    }
}

/// Explains a certificate error. Returns `None` if the certificate is from an untrusted authority.
fn certificate(error: &CertificateError, peer: &str) -> Option<String> {
    use CertificateError as C;
    let day = |time: &UnixTime| date(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    Some(match error {
        C::UnknownIssuer | C::BadSignature => return None,
        C::ExpiredContext { time, not_after } => format!(
            "the certificate of {peer} expired on {}, and today is {} here: the clock of this host or of {peer} is wrong (compare `date`), or the certificate file there must be renewed",
            day(not_after),
            day(time)
        ),
        C::NotValidYetContext { time, not_before } => format!(
            "the certificate of {peer} is not valid before {}, and today is {} here: the clock of this host or of {peer} is wrong (compare `date`)",
            day(not_before),
            day(time)
        ),
        C::NotValidForNameContext { presented, .. } => format!(
            "another host answers at the address of {peer}, with a certificate for {}: correct the address in the config, or the certificate",
            presented.join(", ")
        ),
        C::InvalidPurposeContext { .. } | C::InvalidPurpose => format!(
            "{peer} presented the certificate of an NBD client, or one that lacks serverAuth or clientAuth: give it a node certificate"
        ),
        other => format!("the certificate of {peer} cannot be used: {other}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alert_has_the_remedy_of_its_kind() {
        use AlertDescription as Alert;
        for (alert, words) in [
            (Alert::UnknownCA, "another secret"),
            (Alert::DecryptError, "another secret"),
            (Alert::AccessDenied, "another secret"),
            (Alert::CertificateExpired, "clock"),
            (Alert::CertificateRequired, "got no certificate"),
            (Alert::BadCertificate, "replctl check"),
            (Alert::UnsupportedCertificate, "replctl check"),
            (Alert::CertificateUnknown, "replctl check"),
        ] {
            let text = explain(&Error::AlertReceived(alert), "b");
            assert!(text.contains(words), "{text}");
        }
        for error in [
            CertificateError::UnknownIssuer,
            CertificateError::BadSignature,
        ] {
            assert_eq!(certificate(&error, "b"), None);
        }
    }

    #[test]
    fn only_repl_witness_is_enrolled_after_it_denies_access() {
        let mut node = crate::fixtures::Site::new("aw").config.nodes.remove(1);
        let denied = io::Error::other(Error::AlertReceived(AlertDescription::AccessDenied));
        assert!(
            explain_dialling(&denied, &node)
                .unwrap()
                .contains("another secret")
        );
        node.daemon = crate::config::Daemon::ReplWitness;
        assert!(
            explain_dialling(&denied, &node)
                .unwrap()
                .contains("repl-witness add")
        );
    }
}
