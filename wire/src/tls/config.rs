//! Builds the configurations of rustls from the contents of files, and keeps the current ones.
//!
//! Sessions are never resumed, because a resumed session would skip the check of the client's certificate: a
//! certificate revoked meanwhile would still be accepted.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ProtocolVersion, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use crate::tls::files::{read_authorities, read_identity};
use crate::tls::revoked::Revoked;
use crate::tls::verifier::{Rules, Verifier};

/// A certificate with its key, in PEM.
pub struct Identity {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// What the certificates of the other side must fulfil.
#[derive(Default)]
pub struct Trust {
    /// Trusted CAs, in PEM.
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

/// Builds the configuration of a listener. Clients need a certificate if CAs are given. The error begins with
/// the name of the argument that is invalid.
pub fn server(identity: &Identity, trust: Trust, protocols: &Protocols) -> Result<ServerConfig, String> {
    let provider = provider(protocols)?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(protocols)?)
        .map_err(|error| format!("cipher_suites: {error}"))?;
    let verifier = verifier(&trust, &provider)?;
    let own = read_identity(&identity.certificate, &identity.key, verifier.authorities.as_ref(), &provider)?;
    let builder = if verifier.authorities.is_some() {
        builder.with_client_cert_verifier(Arc::new(verifier))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(own);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Builds the configuration for connections to other members. Without CAs, any certificate is accepted. The
/// error is as that of [`server`].
pub fn client(
    identity: Option<&Identity>,
    trust: Trust,
    protocols: &Protocols,
) -> Result<ClientConfig, String> {
    let provider = provider(protocols)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(protocols)?)
        .map_err(|error| format!("cipher_suites: {error}"))?;
    let verifier = verifier(&trust, &provider)?;
    let own = identity
        .map(|own| read_identity(&own.certificate, &own.key, verifier.authorities.as_ref(), &provider))
        .transpose()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => builder.with_client_cert_resolver(own),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn verifier(trust: &Trust, provider: &CryptoProvider) -> Result<Verifier, String> {
    let server_name = trust.server_name.clone().map(ServerName::try_from).transpose();
    Ok(Verifier {
        authorities: trust.ca.as_deref().map(read_authorities).transpose()?,
        server_name: server_name.map_err(|_| "server_name: expected a domain name".to_owned())?,
        rules: read_rules(trust)?,
        algorithms: provider.signature_verification_algorithms,
    })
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
