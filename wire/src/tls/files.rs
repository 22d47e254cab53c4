//! Reads this side's certificate, its key and the trusted certificates from the contents of files. Each error begins
//! with the name of the argument that is invalid.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::tls::certificate::Certificate;
use crate::tls::chain::Authorities;

/// Editors on Windows begin a file with this mark, and `cat` moves it into a bundle. It would hide the block after it.
pub fn without_byte_order_marks(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

/// What this side presents. A certificate that no other member would accept for its strength is refused now.
pub fn read_identity(
    certificates: &[u8],
    key: &[u8],
    trusted: Option<&Authorities>,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, String> {
    let chain = read_certificates("certificate", certificates)?;
    let leaf = Certificate::parse(&chain[0]).ok_or("certificate: the first one cannot be read")?;
    if let Some(problem) = &leaf.weak_key {
        return Err(format!("certificate: the certificate {} {problem}", leaf.title()));
    }
    for certificate in chain.iter().filter_map(Certificate::parse) {
        // The signature of a trusted certificate is never checked, nor what comes after it.
        if trusted.is_some_and(|trusted| trusted.contain(&certificate)) {
            break;
        }
        if let Some(problem) = &certificate.weak_signature {
            return Err(format!("certificate: the certificate {} {problem}", certificate.title()));
        }
    }
    // The error of the parser could quote a part of the key.
    let key = PrivateKeyDer::from_pem_slice(&without_byte_order_marks(key))
        .map_err(|_| "key: expected a private key in PEM, not encrypted".to_owned())?;
    // As in Go, the content decides which format a key has, not the label of its block.
    let key = PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key);
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        "key: expected a private key of RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) or Ed25519, not encrypted"
    })?;
    if key.public_key().is_some_and(|public| public != leaf.key) {
        return Err(
            "key: it does not belong to the certificate, which must be the first in its file".to_owned()
        );
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// The trusted certificates. Some may be of no use, as in the bundle of a system, but not all.
pub fn read_authorities(pem: &[u8]) -> Result<Authorities, String> {
    let mut authorities = Authorities::default();
    for der in read_certificates("ca", pem)? {
        authorities.add(&der);
    }
    let first = authorities.certificates.first().ok_or("ca: none of its certificates can be read")?;
    if let Some(problem) = &first.weak_key
        && authorities.certificates.iter().all(|certificate| certificate.weak_key.is_some())
    {
        return Err(format!("ca: the certificate {} {problem}", first.title()));
    }
    Ok(authorities)
}

fn read_certificates(what: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&without_byte_order_marks(pem)).collect();
    let certificates = read.map_err(|_| {
        format!("{what}: not PEM: a block is cut or damaged, or its BEGIN or END is not on a line of its own")
    })?;
    if certificates.is_empty() {
        return Err(format!("{what}: expected a certificate in PEM"));
    }
    Ok(certificates)
}
