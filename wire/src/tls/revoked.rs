//! Reads the serial numbers in revocation lists.

use std::collections::HashSet;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use crate::tls::files::without_byte_order_marks;

/// The serial numbers of revoked certificates.
///
/// As in etcd (client/pkg/transport, `checkCRL`), the signature and the issuer of a list are not checked: the
/// administrator has chosen the file, and a certificate with a listed number is refused, also one of another issuer.
#[derive(Debug, Default)]
pub struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Parses one list in DER, or one or more in PEM.
    pub fn parse(bytes: &[u8]) -> Result<Revoked, String> {
        let mut serials = HashSet::new();
        if bytes.starts_with(b"\x30") {
            add_serials(bytes, &mut serials)?;
            return Ok(Revoked(serials));
        }
        let mut lists = 0;
        for list in CertificateRevocationListDer::pem_slice_iter(&without_byte_order_marks(bytes)) {
            let list = list.map_err(|error| format!("not a revocation list: {error}"))?;
            add_serials(&list, &mut serials)?;
            lists += 1;
        }
        if lists == 0 {
            return Err("expected a revocation list, in DER or PEM".to_owned());
        }
        Ok(Revoked(serials))
    }

    /// True if a certificate is in the lists. One that cannot be parsed counts as revoked.
    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        match X509Certificate::from_der(certificate) {
            Ok((_, parsed)) => self.0.contains(&parsed.tbs_certificate.serial.to_bytes_be()),
            Err(_) => true,
        }
    }
}

fn add_serials(list: &[u8], serials: &mut HashSet<Vec<u8>>) -> Result<(), String> {
    let (_, list) = CertificateRevocationList::from_der(list)
        .map_err(|error| format!("not a revocation list: {error}"))?;
    serials.extend(list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()));
    Ok(())
}
