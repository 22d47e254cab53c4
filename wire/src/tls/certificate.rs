//! What one certificate says, read as Go reads it (crypto/x509, parser.go and verify.go).

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use x509_parser::asn1_rs::{Any, Oid, Tag};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;

use crate::tls::restated::basic_constraints;

/// The names of a certificate's owner.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Names {
    /// The last one of the subject: directories put the most specific name there.
    pub common_name: Option<String>,
    pub hosts: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

impl Names {
    /// Reads the names; None if the certificate cannot be parsed.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Names> {
        Names::read(&X509Certificate::from_der(certificate).ok()?.1)
    }

    fn read(parsed: &X509Certificate<'_>) -> Option<Names> {
        let common_name = match parsed.subject().iter_common_name().last() {
            Some(name) => Some(text_of(name.attr_value())?).filter(|name| !name.is_empty()),
            None => None,
        };
        let mut names = Names { common_name, ..Names::default() };
        let alternatives = parsed.subject_alternative_name().ok()?;
        for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => names.addresses.push(address_of(bytes)?),
                _ => {}
            }
        }
        Some(names)
    }

    /// Whether the certificate is valid for a host. The common name does not count.
    pub fn include(&self, wanted: &ServerName<'_>) -> bool {
        if let ServerName::IpAddress(address) = wanted {
            return self.addresses.contains(&IpAddr::from(*address).to_canonical());
        }
        let wanted = wanted.to_str();
        let bare = wanted.strip_suffix('.').unwrap_or(&wanted);
        self.hosts.iter().any(|host| match host.strip_prefix("*.") {
            Some(domain) => bare.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => host.eq_ignore_ascii_case(bare) || host.eq_ignore_ascii_case(&wanted),
        })
    }

    /// The hosts and addresses, separated by commas.
    pub fn listed(&self) -> String {
        let addresses = self.addresses.iter().map(ToString::to_string);
        let names: Vec<String> = self.hosts.iter().cloned().chain(addresses).collect();
        if names.is_empty() { "no host".to_owned() } else { names.join(", ") }
    }
}

fn text_of(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::T61String => Some(value.data.iter().map(|byte| char::from(*byte)).collect()),
        Tag::BmpString => {
            let (pairs, rest) = value.data.strip_suffix(&[0, 0]).unwrap_or(value.data).as_chunks();
            let units: Vec<u16> = pairs.iter().map(|pair| u16::from_be_bytes(*pair)).collect();
            String::from_utf16(&units).ok().filter(|_| rest.is_empty())
        }
        _ => None,
    }
}

fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(bytes) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(bytes));
    }
    <[u8; 16]>::try_from(bytes).ok().map(|bytes| IpAddr::from(bytes).to_canonical())
}

/// The side of a connection that presents a certificate.
#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    Client,
    Server,
}

/// The critical extensions that Go knows, by the last number of 2.5.29.N.
const KNOWN_EXTENSIONS: [u8; 10] = [15, 17, 19, 30, 31, 32, 33, 36, 37, 54];
const LEAST_RSA_BITS: usize = 2048;

/// A parsed certificate.
#[derive(Debug)]
pub struct Certificate {
    pub der: CertificateDer<'static>,
    pub names: Names,
    /// In DER.
    pub subject: Vec<u8>,
    pub key: SubjectPublicKeyInfoDer<'static>,
    pub not_before: UnixTime,
    pub not_after: UnixTime,
    /// Its key may sign certificates.
    pub is_authority: bool,
    /// How many CAs may be between it and the owner of a certificate.
    pub path_length: Option<u64>,
    /// A critical extension whose meaning is not known.
    pub unknown_extension: Option<String>,
    /// Why its key is refused: the rest of a sentence that begins with the certificate, with the cure.
    pub weak_key: Option<String>,
    /// The same for its signature. That of a self-signed certificate proves nothing, and is never checked.
    pub weak_signature: Option<String>,
    is_for_clients: bool,
    is_for_servers: bool,
}

impl Certificate {
    /// None if it cannot be parsed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Certificate> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        let is_version_3 = parsed.version() == X509Version::V3;
        let extensions = parsed.extensions_map().ok()?;
        if !rest.is_empty() || (!is_version_3 && !extensions.is_empty()) {
            return None;
        }
        let constraints = match extensions.get(&OID_X509_EXT_BASIC_CONSTRAINTS) {
            Some(found) => Some(basic_constraints(found.value)?),
            None => None,
        };
        let usage = parsed.key_usage().ok()?.map(|found| found.value);
        let purposes = parsed.extended_key_usage().ok()?.map(|found| found.value);
        let is_known =
            |id: &Oid<'_>| matches!(id.as_bytes(), [85, 29, last] if KNOWN_EXTENSIONS.contains(last));
        let unknown = parsed.extensions().iter().find(|found| found.critical && !is_known(&found.oid));
        let is_self_issued = parsed.subject().as_raw() == parsed.issuer().as_raw();
        Some(Certificate {
            der: der.clone().into_owned(),
            names: Names::read(&parsed)?,
            subject: parsed.subject().as_raw().to_vec(),
            key: parsed.public_key().raw.to_vec().into(),
            not_before: unix_time(parsed.validity().not_before),
            not_after: unix_time(parsed.validity().not_after),
            is_authority: constraints.as_ref().map_or(!is_version_3, |found| found.is_authority)
                && usage.is_none_or(|found| found.flags == 0 || found.key_cert_sign()),
            path_length: constraints.and_then(|found| found.path_length),
            unknown_extension: unknown.map(|found| found.oid.to_id_string()),
            weak_key: weak_key(&parsed),
            weak_signature: weak_signature(&parsed).filter(|_| !is_self_issued),
            is_for_clients: purposes.is_none_or(|found| found.any || found.client_auth),
            is_for_servers: purposes.is_none_or(|found| found.any || found.server_auth),
        })
    }

    /// Whether its extended key usage, if it has one, allows this.
    pub fn is_for(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Client => self.is_for_clients,
            Purpose::Server => self.is_for_servers,
        }
    }

    /// What to call it in a message.
    pub fn title(&self) -> String {
        self.names.common_name.as_ref().map_or("without a common name".to_owned(), |name| format!("{name:?}"))
    }
}

fn weak_key(parsed: &X509Certificate<'_>) -> Option<String> {
    const CURE: &str =
        "issue it again with a key of RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) or Ed25519";
    const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];
    // Ed25519, and the three sizes of ML-DSA.
    const OTHERS: [&str; 4] =
        ["1.3.101.112", "2.16.840.1.101.3.4.3.17", "2.16.840.1.101.3.4.3.18", "2.16.840.1.101.3.4.3.19"];
    let key = parsed.public_key();
    let curve = key.algorithm.parameters().and_then(|curve| curve.as_oid().ok());
    let is_supported = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let mut digits = rsa.modulus.iter().skip_while(|byte| **byte == 0);
            let bits = digits.next().map_or(0, |first| first.ilog2() as usize + 1) + 8 * digits.count();
            return (!(LEAST_RSA_BITS..=8192).contains(&bits))
                .then(|| format!("has an RSA key of {bits} bits; {CURE}"));
        }
        Ok(PublicKey::EC(_)) => curve.is_some_and(|curve| CURVES.contains(&&*curve.to_id_string())),
        _ => OTHERS.contains(&&*key.algorithm.algorithm.to_id_string()),
    };
    (!is_supported).then(|| format!("has a kind of key that is not supported; {CURE}"))
}

fn weak_signature(parsed: &X509Certificate<'_>) -> Option<String> {
    let algorithm = parsed.signature_algorithm.algorithm.to_id_string();
    // A signature of RSA is as long as the key that has made it.
    let bits = 8 * parsed.signature_value.data.len();
    let hash = match algorithm.as_str() {
        "1.2.840.113549.1.1.4" => "MD5",
        "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" | "1.2.840.10045.4.1" => "SHA-1",
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        rsa if rsa.starts_with("1.2.840.113549.1.1.") && bits < LEAST_RSA_BITS => {
            return Some(format!(
                "is signed by an RSA key of {bits} bits; issue it again from a CA with 2048 bits or more"
            ));
        }
        _ => return None,
    };
    Some(format!("is signed with {hash}; issue it again with SHA-256"))
}

fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0)))
}

/// The day of a time, as 2030-01-31.
pub fn date(time: UnixTime) -> String {
    i64::try_from(time.as_secs())
        .ok()
        .and_then(|seconds| ASN1Time::from_timestamp(seconds).ok())
        .map_or_else(|| "an unknown date".to_owned(), |time| time.to_datetime().date().to_string())
}
