//! Maps node names to the DNS names in certificates.
//!
//! A node's name is used unchanged if it is a valid DNS name, and is hex-encoded otherwise.
//! Comparisons ignore case, as for host names.

use rustls::pki_types::{CertificateDer, DnsName, ServerName};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

/// The suffix of a hex-encoded name. A node name that ends with it is also encoded, so names cannot
/// collide.
const HEX: &str = ".hex";

/// Returns the DNS name that identifies `node` in its certificate.
pub fn dns_name(node: &str) -> String {
    let plain = DnsName::try_from(node).is_ok_and(|name| name.as_ref() == node);
    if plain && !node.to_ascii_lowercase().ends_with(HEX) {
        return node.to_owned();
    }
    let digits = hex::encode(node);
    // A DNS label has at most 63 characters. Each label starts with a letter, so that it is not
    // read as a number.
    let mut name = String::new();
    for (at, digit) in digits.chars().enumerate() {
        match at {
            0 => name.push('x'),
            at if at % 60 == 0 => name.push_str(".x"),
            _ => {}
        }
        name.push(digit);
    }
    name + HEX
}

/// Returns [`dns_name`] as a rustls server name.
pub(super) fn server_name(node: &str) -> ServerName<'static> {
    match DnsName::try_from(dns_name(node)) {
        Ok(name) => ServerName::DnsName(name),
        // Only a name that no config can contain gets here. The unspecified address matches no
        // node.
        Err(_) => ServerName::IpAddress(std::net::Ipv6Addr::UNSPECIFIED.into()),
    }
}

/// The names and key usage in a certificate.
#[derive(Debug, Default)]
pub struct Named {
    /// The certificate's DNS names.
    pub names: Vec<String>,
    /// Whether the certificate is valid for a server, and whether it is valid for a client.
    pub server_and_client: (bool, bool),
}

impl Named {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.map(|names| names.value.general_names.as_slice());
        let names = names
            .unwrap_or_default()
            .iter()
            .filter_map(|name| match name {
                GeneralName::DNSName(name) => Some((*name).to_owned()),
                _ => None,
            });
        let usage = certificate.extended_key_usage().ok()?;
        let usage = usage.map_or((true, true), |usage| {
            let usage = usage.value;
            (
                usage.any || usage.server_auth,
                usage.any || usage.client_auth,
            )
        });
        Some(Self {
            names: names.collect(),
            server_and_client: usage,
        })
    }

    /// Whether the certificate belongs to `node`. An NBD client's certificate never does, because
    /// it has no DNS name and is not valid for a server. A wildcard certificate does not match
    /// either.
    pub fn is_node(&self, node: &str) -> bool {
        let own = dns_name(node);
        let named = self
            .names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&own));
        named && self.server_and_client == (true, true)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};

    use super::*;

    #[test]
    fn an_encoded_name_has_labels_of_sixty_digits_and_a_shorter_last_one() {
        assert_eq!(dns_name("1"), "x31.hex");
        assert_eq!(dns_name("a.HEX"), "x612e484558.hex");
        let label = "39".repeat(30);
        assert_eq!(dns_name(&"9".repeat(30)), format!("x{label}.hex"));
        assert_eq!(
            dns_name(&"9".repeat(61)),
            format!("x{label}.x{label}.x39.hex")
        );
    }

    #[test]
    fn any_name_of_a_certificate_counts_and_one_without_a_usage_has_both() {
        let key = rcgen::KeyPair::generate().unwrap();
        for (usage, expected) in [
            (vec![], (true, true)),
            (vec![Any], (true, true)),
            (vec![ServerAuth], (true, false)),
            (vec![ClientAuth], (false, true)),
        ] {
            let names = ["a.example.org", "a"].map(str::to_owned);
            let mut params = rcgen::CertificateParams::new(names).unwrap();
            params.extended_key_usages = usage;
            let named = Named::of(params.self_signed(&key).unwrap().der()).unwrap();
            assert_eq!(named.server_and_client, expected);
            assert_eq!(named.is_node("a"), expected == (true, true));
        }
    }
}
