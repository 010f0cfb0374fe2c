//! The certificate authority of a resource. Every host derives the same authority from the secret,
//! so no certificates need to be distributed.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hmac::{Hmac, KeyInit, Mac};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SanType,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};

use super::names::dns_name;
use super::secret::Secret;

/// The PKCS #8 prefix that precedes the 32 bytes of an Ed25519 key.
const PKCS8_ED25519: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// A certificate authority.
#[derive(Debug)]
pub struct Authority {
    certificate: CertificateDer<'static>,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    fingerprint: String,
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first valid second.
    pub from: SystemTime,
    /// The last valid second.
    pub to: SystemTime,
}

impl Validity {
    /// Returns the period from `each_side` before `now` to `each_side` after it, which tolerates
    /// that much clock skew.
    pub fn around(now: SystemTime, each_side: Duration) -> Self {
        Self {
            from: now.checked_sub(each_side).unwrap_or(UNIX_EPOCH),
            to: now + each_side,
        }
    }
}

impl Authority {
    /// Derives the authority from a secret. Its key and its certificate depend on the secret alone.
    ///
    /// # Errors
    /// Fails only if a crypto library rejects the fixed parameters.
    pub fn of(secret: &Secret) -> Result<Self, rcgen::Error> {
        Self::with_key(derived_key(secret, "replicator certificate authority 1")?)
    }

    /// Creates the authority from a private key in PEM form.
    ///
    /// # Errors
    /// Fails if `pem` has no key of a supported type.
    pub fn from_key_pem(pem: &str) -> Result<Self, rcgen::Error> {
        Self::with_key(KeyPair::from_pem(pem)?)
    }

    /// Creates the authority from its key.
    ///
    /// # Errors
    /// Fails only if a crypto library rejects the fixed parameters.
    pub fn with_key(key: KeyPair) -> Result<Self, rcgen::Error> {
        let fingerprint = fingerprint(&key.subject_public_key_info());
        let mut params = CertificateParams::default();
        // Some tools look up the issuer by name, so each authority needs a distinct name.
        params.distinguished_name = name(&format!("replicator {fingerprint}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(9999, 12, 31);
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            pem: certificate.pem(),
            certificate: certificate.into(),
            issuer: Issuer::new(params, key),
            fingerprint,
        })
    }

    /// Returns the authority's certificate, which a client needs in order to trust it.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the authority's certificate in PEM form.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the fingerprint that operators compare between hosts. It reveals nothing about the
    /// secret.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Issues a node's certificate, valid for both server and client use. It lists the node's name,
    /// and the `hosts` and `addresses` at which clients reach the node.
    ///
    /// # Errors
    /// Fails if a name in `hosts` is not ASCII.
    pub fn node(
        &self,
        node: &str,
        hosts: &[&str],
        addresses: &[IpAddr],
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let mut names = vec![SanType::DnsName(dns_name(node).try_into()?)];
        for host in hosts {
            names.push(SanType::DnsName((*host).try_into()?));
        }
        names.extend(
            addresses
                .iter()
                .map(|ip| SanType::IpAddress(ip.to_canonical())),
        );
        let both = [
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.sign(node, names, &both, key, validity)
    }

    /// Issues the certificate of a node that only listens. Its holder cannot connect to any node.
    ///
    /// # Errors
    /// Fails only if a crypto library rejects the fixed parameters.
    pub fn server(
        &self,
        node: &str,
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let names = vec![SanType::DnsName(dns_name(node).try_into()?)];
        let usage = [ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(node, names, &usage, key, validity)
    }

    /// Issues a certificate for an NBD client. It cannot pass as a node's certificate, because it
    /// has no DNS name and is not valid for a server.
    ///
    /// # Errors
    /// Fails only if a crypto library rejects the fixed parameters.
    pub fn client(
        &self,
        client: &str,
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let usage = [ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(client, Vec::new(), &usage, key, validity)
    }

    fn sign(
        &self,
        subject: &str,
        names: Vec<SanType>,
        usage: &[ExtendedKeyUsagePurpose],
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let mut params = params(subject, names, usage, validity);
        params.use_authority_key_identifier_extension = true;
        params.signed_by(key, &self.issuer)
    }
}

/// Returns the key that a secret has for one purpose. It reveals nothing about the secret.
pub(super) fn derived_key(secret: &Secret, purpose: &str) -> Result<KeyPair, rcgen::Error> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.bytes())
        .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
    mac.update(purpose.as_bytes());
    let mut key = PKCS8_ED25519.to_vec();
    key.extend_from_slice(&mac.finalize().into_bytes());
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key), &PKCS_ED25519)
}

/// Creates a self-signed server certificate. Browsers ask the user to confirm it.
pub(super) fn self_signed(
    names: &[&str],
    addresses: &[IpAddr],
    key: &KeyPair,
    validity: Validity,
) -> Result<rcgen::Certificate, rcgen::Error> {
    let subject = names.first().copied().unwrap_or_default();
    let mut all = Vec::new();
    for name in names {
        all.push(SanType::DnsName(dns_name(name).try_into()?));
    }
    all.extend(
        addresses
            .iter()
            .map(|ip| SanType::IpAddress(ip.to_canonical())),
    );
    params(
        subject,
        all,
        &[ExtendedKeyUsagePurpose::ServerAuth],
        validity,
    )
    .self_signed(key)
}

fn params(
    subject: &str,
    names: Vec<SanType>,
    usage: &[ExtendedKeyUsagePurpose],
    validity: Validity,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(subject);
    params.subject_alt_names = names;
    params.is_ca = IsCa::ExplicitNoCa;
    // TLS 1.3 does not use KeyEncipherment, but older versions of QEMU reject certificates without
    // it.
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    params.extended_key_usages = usage.to_vec();
    let since_1970 = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = date_time_ymd(1970, 1, 1) + since_1970(validity.from);
    params.not_after = date_time_ymd(1970, 1, 1) + since_1970(validity.to);
    params
}

/// Generates an ECDSA P-256 key, a type that every TLS library can load.
///
/// # Errors
/// Fails if the system provides no random bytes.
pub fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Returns the first 8 bytes of the public key's SHA-256 hash, in hexadecimal. openssl shows them
/// at the start of the key identifier of our certificates.
pub fn fingerprint(public_key_info: &[u8]) -> String {
    let hash = Sha256::digest(public_key_info);
    hex::encode(&hash[..8])
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}

#[cfg(test)]
mod tests {
    use x509_parser::extensions::GeneralName;

    use super::*;

    /// Hosts of different versions must derive the same key. The value is from openssl.
    #[test]
    fn the_authority_of_a_secret_never_changes() {
        let secret = Secret::parse("008J4-CT4AN-K7F24-SNAXW-SQFEZ-XK1VJ").unwrap();
        assert_eq!(
            Authority::of(&secret).unwrap().fingerprint(),
            "04af9c5836760c6f"
        );
    }

    #[test]
    fn a_self_signed_certificate_has_every_name_every_address_and_both_dates() {
        let seconds = Duration::from_secs;
        let validity = Validity::around(UNIX_EPOCH + seconds(5000), seconds(1000));
        let addresses: [IpAddr; 2] = ["10.0.0.1", "::ffff:10.0.0.2"].map(|ip| ip.parse().unwrap());
        let made = self_signed(&["a", "b"], &addresses, &new_key().unwrap(), validity).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(made.der()).unwrap();
        let dates = parsed.validity();
        assert_eq!(
            (dates.not_before.timestamp(), dates.not_after.timestamp()),
            (4000, 6000)
        );
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        let expected = [
            GeneralName::DNSName("a"),
            GeneralName::DNSName("b"),
            GeneralName::IPAddress(&[10, 0, 0, 1]),
            GeneralName::IPAddress(&[10, 0, 0, 2]),
        ];
        assert_eq!(names.value.general_names, expected);
    }
}
