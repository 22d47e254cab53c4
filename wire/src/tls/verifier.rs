//! Checks the certificate of the other side: first as rustls does (chain, dates, purpose, and for a server its name),
//! then against the revocation lists and the allowed names.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use crate::tls::certificate::{Names, Revoked};

/// A certificate is valid, but its names are not allowed here; the text says which names it has.
#[derive(Debug)]
pub struct NameNotAllowed(pub String);

impl fmt::Display for NameNotAllowed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for NameNotAllowed {}

/// What a valid certificate must also fulfil.
#[derive(Debug, Default)]
pub struct Rules {
    pub revoked: Revoked,
    /// If not empty, the common name must be one of these.
    pub common_names: Vec<String>,
    /// If not empty, the certificate must be valid for one of these.
    pub hosts: Vec<ServerName<'static>>,
}

impl Rules {
    fn check(&self, certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Error> {
        if self.revoked.contains(certificate) || others.iter().any(|other| self.revoked.contains(other)) {
            return Err(CertificateError::Revoked.into());
        }
        if self.common_names.is_empty() && self.hosts.is_empty() {
            return Ok(());
        }
        let names = Names::of(certificate).ok_or(CertificateError::BadEncoding)?;
        let common_name = names.common_name.as_deref().unwrap_or_default();
        if self.common_names.iter().any(|allowed| allowed == common_name) {
            return Ok(());
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.hosts.iter().any(|host| verify_server_name(&parsed, host).is_ok()) {
            return Ok(());
        }
        let text = if self.hosts.is_empty() {
            format!("the common name {common_name:?} of its certificate is not allowed")
        } else {
            format!("its certificate is for {}, none of which is allowed", names.listed())
        };
        Err(CertificateError::Other(OtherError(Arc::new(NameNotAllowed(text)))).into())
    }
}

/// Checks the certificates of clients.
#[derive(Debug)]
pub struct ClientVerifier {
    pub chain: Arc<dyn ClientCertVerifier>,
    pub rules: Rules,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.chain.verify_client_cert(certificate, others, now)?;
        self.rules.check(certificate, others)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Checks the certificates of servers.
#[derive(Debug)]
pub struct ServerVerifier {
    /// None accepts any certificate: `--peer-auto-tls` encrypts, but does not identify the other member.
    pub chain: Option<Arc<dyn ServerCertVerifier>>,
    /// What the certificate must be valid for, instead of the host of the URL.
    pub server_name: Option<ServerName<'static>>,
    pub rules: Rules,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(chain) = &self.chain {
            let name = self.server_name.as_ref().unwrap_or(name);
            chain.verify_server_cert(certificate, others, name, ocsp_response, now)?;
        }
        self.rules.check(certificate, others)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
