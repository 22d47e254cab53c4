//! Builds the configurations of rustls from the contents of files, and keeps the current ones.
//!
//! Sessions are never resumed, because a resumed session would skip the check of the client's certificate: a
//! certificate revoked meanwhile would still be accepted.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ProtocolVersion, RootCertStore, ServerConfig, SupportedCipherSuite,
    SupportedProtocolVersion,
};

use crate::tls::certificate::Revoked;
use crate::tls::verifier::{ClientVerifier, Rules, ServerVerifier};

/// A certificate with its key, in PEM.
pub struct Identity {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// What the certificates of the other side must fulfil.
#[derive(Default)]
pub struct Trust {
    /// Trusted authorities, in PEM.
    pub ca: Option<Vec<u8>>,
    /// Revocation lists, in DER or PEM.
    pub crl: Option<Vec<u8>>,
    pub allowed_common_names: Vec<String>,
    pub allowed_hostnames: Vec<String>,
    /// What the certificates of servers must be valid for, instead of their hosts.
    pub server_name: Option<String>,
}

/// Versions and cipher suites, with Go's names; empty: the default.
#[derive(Default)]
pub struct Protocols {
    pub min_version: String,
    pub max_version: String,
    pub cipher_suites: Vec<String>,
}

/// The configuration of listeners.
pub struct ServerTls {
    pub config: Arc<ServerConfig>,
    /// Whether the certificate must be valid for the address that the client connects from.
    pub check_address: bool,
}

/// The current configurations. Each new handshake uses the newest one.
#[derive(Default)]
pub struct Configs {
    servers: Mutex<HashMap<String, Arc<ServerTls>>>,
    client: Mutex<Option<Arc<ClientConfig>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Configs {
    /// The configuration of a listener.
    pub fn server(&self, name: &str) -> Option<Arc<ServerTls>> {
        lock(&self.servers).get(name).cloned()
    }

    /// Adds or replaces the configuration of a listener.
    pub fn set_server(&self, name: &str, config: ServerTls) {
        lock(&self.servers).insert(name.to_owned(), Arc::new(config));
    }

    /// The configuration for connections to other members.
    pub fn client(&self) -> Option<Arc<ClientConfig>> {
        lock(&self.client).clone()
    }

    /// Replaces the configuration for connections to other members.
    pub fn set_client(&self, config: ClientConfig) {
        *lock(&self.client) = Some(Arc::new(config));
    }
}

/// Builds the configuration of a listener. Clients need a certificate if authorities are given. The error begins with
/// the name of the argument that is invalid.
pub fn server(identity: &Identity, trust: Trust, protocols: &Protocols) -> Result<ServerConfig, String> {
    let provider = provider(protocols)?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(protocols)?)
        .map_err(|error| format!("cipher_suites: {error}"))?;
    let (certificates, key) = read_identity(identity)?;
    let builder = if let Some(ca) = &trust.ca {
        let roots = Arc::new(read_roots(ca)?);
        let chain = WebPkiClientVerifier::builder_with_provider(roots, provider)
            .build()
            .map_err(|error| format!("ca: {error}"))?;
        builder.with_client_cert_verifier(Arc::new(ClientVerifier { chain, rules: read_rules(&trust)? }))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_single_cert(certificates, key).map_err(|error| mismatch(&error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Builds the configuration for connections to other members. Without authorities, any certificate is accepted. The
/// error is as that of [`server`].
pub fn client(
    identity: Option<&Identity>,
    trust: Trust,
    protocols: &Protocols,
) -> Result<ClientConfig, String> {
    let provider = provider(protocols)?;
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(protocols)?)
        .map_err(|error| format!("cipher_suites: {error}"))?;
    let chain = match &trust.ca {
        None => None,
        Some(ca) => {
            let roots = Arc::new(read_roots(ca)?);
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider)
                .build()
                .map_err(|error| format!("ca: {error}"))?;
            Some(verifier as Arc<dyn rustls::client::danger::ServerCertVerifier>)
        }
    };
    let server_name = trust.server_name.clone().map(ServerName::try_from).transpose();
    let server_name = server_name.map_err(|_| "server_name: expected a domain name".to_owned())?;
    let verifier = ServerVerifier { chain, server_name, rules: read_rules(&trust)?, algorithms };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let (certificates, key) = read_identity(identity)?;
            builder.with_client_auth_cert(certificates, key).map_err(|error| mismatch(&error))?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn mismatch(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => "key: it does not belong to the certificate".to_owned(),
        rustls::Error::InvalidCertificate(_) => format!("certificate: {error}"),
        _ => format!("key: {error}; expected RSA, ECDSA or Ed25519"),
    }
}

fn read_identity(
    identity: &Identity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
    let certificates = read_certificates("certificate", &identity.certificate)?;
    // The error of the parser could quote a part of the key.
    let key = PrivateKeyDer::from_pem_slice(&identity.key)
        .map_err(|_| "key: expected a private key in PEM, not encrypted".to_owned())?;
    Ok((certificates, key))
}

fn read_certificates(what: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = read.map_err(|error| format!("{what}: not PEM: {error}"))?;
    if certificates.is_empty() {
        return Err(format!("{what}: expected a certificate in PEM"));
    }
    Ok(certificates)
}

fn read_roots(ca: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(read_certificates("ca", ca)?);
    if added == 0 {
        return Err("ca: none of its certificates can be read".to_owned());
    }
    Ok(roots)
}

fn read_rules(trust: &Trust) -> Result<Rules, String> {
    let revoked = match &trust.crl {
        Some(crl) => Revoked::parse(crl).map_err(|error| format!("crl: {error}"))?,
        None => Revoked::default(),
    };
    let hosts: Result<Vec<ServerName<'static>>, String> = trust
        .allowed_hostnames
        .iter()
        .map(|host| {
            ServerName::try_from(host.clone())
                .map_err(|_| format!("allowed_hostnames: {host:?}: expected a host name or an IP address"))
        })
        .collect();
    Ok(Rules { revoked, common_names: trust.allowed_common_names.clone(), hosts: hosts? })
}

/// Go's name of a cipher suite of TLS 1.2; it is the registered one.
fn name_of(suite: &SupportedCipherSuite) -> &'static str {
    suite.suite().as_str().unwrap_or_default()
}

/// The provider with the chosen suites of TLS 1.2. Those of TLS 1.3 are always available, as in Go.
fn provider(protocols: &Protocols) -> Result<Arc<CryptoProvider>, String> {
    let mut provider = aws_lc_rs::default_provider();
    if protocols.cipher_suites.is_empty() {
        return Ok(Arc::new(provider));
    }
    let available = std::mem::take(&mut provider.cipher_suites);
    let (newer, older): (Vec<_>, Vec<_>) =
        available.into_iter().partition(|suite| suite.version().version == ProtocolVersion::TLSv1_3);
    let is_newer = |wanted: &str| newer.iter().any(|suite| name_of(suite).replace("TLS13", "TLS") == wanted);
    provider.cipher_suites.clone_from(&newer);
    for wanted in &protocols.cipher_suites {
        // Go also accepts the names of the ChaCha20 suites without the hash.
        let found = older
            .iter()
            .find(|suite| name_of(suite) == wanted || name_of(suite).strip_suffix("_SHA256") == Some(wanted));
        match found {
            Some(suite) => provider.cipher_suites.push(*suite),
            None if is_newer(wanted) => {}
            None => {
                let names: Vec<&str> = older.iter().map(name_of).collect();
                let names = names.join(", ");
                return Err(format!(
                    "cipher_suites: unexpected TLS cipher suite {wanted:?}; available are {names}"
                ));
            }
        }
    }
    Ok(Arc::new(provider))
}

fn versions(protocols: &Protocols) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let number = |name: &str, default| match name {
        "" => Ok(default),
        "TLS1.2" => Ok(2),
        "TLS1.3" => Ok(3),
        other => Err(format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)")),
    };
    let min = number(&protocols.min_version, 2).map_err(|error| format!("min_version: {error}"))?;
    let max = number(&protocols.max_version, 3).map_err(|error| format!("max_version: {error}"))?;
    let versions: Vec<_> =
        [(2, &TLS12), (3, &TLS13)].into_iter().filter(|(number, _)| (min..=max).contains(number)).collect();
    if versions.is_empty() {
        return Err("min_version: greater than max_version".to_owned());
    }
    Ok(versions.into_iter().map(|(_, version)| version).collect())
}
