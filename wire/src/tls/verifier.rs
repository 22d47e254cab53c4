//! Checks the certificate of the other side for rustls: its chain, for a server its name, then the revocation lists
//! and the allowed names, and that the other side has its key.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::tls::certificate::{Certificate, Purpose};
use crate::tls::chain::{Authorities, refusal};
use crate::tls::restated::Restated;
use crate::tls::revoked::Revoked;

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
    fn check(&self, leaf: &Certificate, others: &[CertificateDer<'_>]) -> Result<(), CertificateError> {
        if self.revoked.contains(&leaf.der) || others.iter().any(|other| self.revoked.contains(other)) {
            return Err(CertificateError::Revoked);
        }
        let common_name = leaf.names.common_name.as_deref().unwrap_or_default();
        if (self.common_names.is_empty() && self.hosts.is_empty())
            || self.common_names.iter().any(|allowed| allowed == common_name)
            || self.hosts.iter().any(|host| leaf.names.include(host))
        {
            return Ok(());
        }
        Err(refusal(if self.hosts.is_empty() {
            format!("the common name {common_name:?} of its certificate is not allowed")
        } else {
            format!("its certificate is for {}, none of which is allowed", leaf.names.listed())
        }))
    }
}

/// Checks the certificates of clients, or those of servers.
#[derive(Debug)]
pub struct Verifier {
    /// None accepts any server: `--peer-auto-tls` encrypts, but does not identify the other member.
    pub authorities: Option<Authorities>,
    /// What the certificate of a server must be valid for, instead of the host of the URL.
    pub server_name: Option<ServerName<'static>>,
    pub rules: Rules,
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// The certificate in a form from which rustls can take the key.
fn readable(certificate: &CertificateDer<'_>) -> Result<CertificateDer<'static>, Error> {
    Ok(Restated::of(certificate, true).ok_or(CertificateError::BadEncoding)?.der)
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.as_ref().map_or(&[], |authorities| &authorities.subjects)
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let leaf = Certificate::parse(certificate).ok_or(CertificateError::BadEncoding)?;
        let authorities = self.authorities.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        authorities.verify(&leaf, others, Purpose::Client, now, self.algorithms.all)?;
        self.rules.check(&leaf, others)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &readable(certificate)?, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &readable(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = Certificate::parse(certificate).ok_or(CertificateError::BadEncoding)?;
        if let Some(authorities) = &self.authorities {
            authorities.verify(&leaf, others, Purpose::Server, now, self.algorithms.all)?;
            let name = self.server_name.as_ref().unwrap_or(name);
            if !leaf.names.include(name) {
                let addresses = leaf.names.addresses.iter().map(ToString::to_string);
                let (expected, presented) = (name.to_owned(), addresses.chain(leaf.names.hosts).collect());
                return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
            }
        }
        self.rules.check(&leaf, others)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &readable(certificate)?, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &readable(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
