//! Whether a certificate leads to a trusted one, with Go's verdict (crypto/x509, `Verify`).
//!
//! webpki searches the paths and checks their signatures, dates, basic constraints and name constraints. It takes a
//! trusted certificate for a bare name and key, so each path that it finds is also checked here for what Go asks of
//! every certificate in it.

use std::cell::RefCell;
use std::error::Error;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

use crate::tls::certificate::{Certificate, Purpose, date};
use crate::tls::restated::{OfOriginal, Restated};

/// A refusal for which rustls has no name of its own.
pub fn refusal(sentence: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::from(Box::<dyn Error + Send + Sync>::from(sentence))))
}

/// The trusted certificates. The three lists have the same order.
#[derive(Debug, Default)]
pub struct Authorities {
    pub certificates: Vec<Certificate>,
    pub subjects: Vec<DistinguishedName>,
    anchors: Vec<TrustAnchor<'static>>,
}

impl Authorities {
    /// Adds a certificate, unless it cannot be parsed.
    pub fn add(&mut self, der: &CertificateDer<'_>) {
        if let Some(certificate) = Certificate::parse(der)
            && let Some(copy) = Restated::of(der, false)
            && let Ok(anchor) = anchor_from_trusted_cert(&copy.der)
        {
            self.anchors.push(anchor.to_owned());
            self.subjects.push(certificate.subject.clone().into());
            self.certificates.push(certificate);
        }
    }

    /// Whether this very certificate is trusted.
    pub fn contain(&self, certificate: &Certificate) -> bool {
        self.certificates.iter().any(|trusted| trusted.der == certificate.der)
    }

    /// Checks the certificate of the other side, but not its names. `others` came with it, in any order.
    pub fn verify(
        &self,
        leaf: &Certificate,
        others: &[CertificateDer<'_>],
        purpose: Purpose,
        time: UnixTime,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), CertificateError> {
        check_leaf(leaf, purpose, time)?;
        if self.contain(leaf) {
            return Ok(());
        }
        let (sent, mut copies): (Vec<Certificate>, Vec<Restated>) =
            others.iter().filter_map(|der| Certificate::parse(der).zip(Restated::of(der, false))).unzip();
        let intermediates: Vec<_> = copies.iter().map(|copy| copy.der.clone()).collect();
        let own = Restated::of(&leaf.der, true).ok_or(CertificateError::BadEncoding)?;
        let end_entity = own.der.clone();
        copies.push(own);
        let algorithms: Vec<_> = algorithms
            .iter()
            .map(|algorithm| OfOriginal { algorithm: *algorithm, copies: &copies })
            .collect();
        let algorithms: Vec<_> =
            algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();

        let refused = RefCell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let mut issuers = Vec::new();
            for used in path.intermediate_certificates() {
                let index = intermediates.iter().position(|copy| *copy == used.der());
                issuers.push(&sent[index.ok_or(webpki::Error::UnknownIssuer)?]);
            }
            let index = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
            issuers.push(&self.certificates[index.ok_or(webpki::Error::UnknownIssuer)?]);
            check_issuers(leaf, &issuers, purpose, time).map_err(|sentence| {
                refused.replace(Some(sentence));
                webpki::Error::UnknownIssuer
            })
        };
        // The copies have no extended key usage, so either purpose passes.
        let any = KeyUsage::server_auth();
        let result = EndEntityCert::try_from(&end_entity).and_then(|parsed| {
            parsed
                .verify_for_usage(
                    &algorithms,
                    &self.anchors,
                    &intermediates,
                    time,
                    any,
                    None,
                    Some(&check_path),
                )
                .map(drop)
        });
        result.map_err(|error| refused.take().map_or_else(|| explained(&error, leaf, &sent), refusal))
    }
}

fn check_leaf(leaf: &Certificate, purpose: Purpose, time: UnixTime) -> Result<(), CertificateError> {
    if time > leaf.not_after {
        return Err(CertificateError::ExpiredContext { time, not_after: leaf.not_after });
    }
    if time < leaf.not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before: leaf.not_before });
    }
    if !leaf.is_for(purpose) {
        return Err(CertificateError::InvalidPurpose);
    }
    problem_of(leaf, purpose, time)
        .map_or(Ok(()), |problem| Err(refusal(format!("its certificate {problem}"))))
}

/// `issuers`: from that of `leaf` to the trusted one.
fn check_issuers(
    leaf: &Certificate,
    issuers: &[&Certificate],
    purpose: Purpose,
    time: UnixTime,
) -> Result<(), String> {
    for (below, issuer) in issuers.iter().enumerate() {
        let problem = if (&issuer.subject, &issuer.key, &issuer.names)
            == (&leaf.subject, &leaf.key, &leaf.names)
        {
            Some("is another version of the same certificate; trust the one that is in use".to_owned())
        } else if !issuer.is_authority {
            Some("may not sign certificates (it needs CA:TRUE, and keyCertSign in a key usage)".to_owned())
        } else if issuer.path_length.is_some_and(|most| below as u64 > most) {
            Some("allows fewer CAs below it (path length)".to_owned())
        } else {
            problem_of(issuer, purpose, time)
        };
        if let Some(problem) = problem {
            return Err(format!("the CA {} of its certificate {problem}", issuer.title()));
        }
    }
    Ok(())
}

/// What is wrong with a certificate at any place of a path: the rest of a sentence.
fn problem_of(certificate: &Certificate, purpose: Purpose, time: UnixTime) -> Option<String> {
    if time > certificate.not_after {
        Some(format!("expired on {}", date(certificate.not_after)))
    } else if time < certificate.not_before {
        Some(format!("is valid only from {}", date(certificate.not_before)))
    } else if !certificate.is_for(purpose) {
        Some("is not for this purpose (extended key usage)".to_owned())
    } else if let Some(id) = &certificate.unknown_extension {
        Some(format!("has the unknown critical extension {id}"))
    } else {
        certificate.weak_key.clone()
    }
}

/// An error of webpki in words. The leaf has passed `check_leaf`.
fn explained(error: &webpki::Error, leaf: &Certificate, sent: &[Certificate]) -> CertificateError {
    use webpki::Error::*;
    let weak = || {
        let of_leaf = leaf.weak_signature.as_ref().map(|problem| format!("its certificate {problem}"));
        of_leaf.or_else(|| {
            let (issuer, problem) = sent.iter().find_map(|one| Some((one, one.weak_signature.as_ref()?)))?;
            Some(format!("the CA {} of its certificate {problem}", issuer.title()))
        })
    };
    let of_authority = |problem: &str| refusal(format!("a CA of its certificate {problem}"));
    match error {
        UnknownIssuer => CertificateError::UnknownIssuer,
        InvalidSignatureForPublicKey => weak().map_or(CertificateError::BadSignature, refusal),
        UnsupportedSignatureAlgorithmContext(_) | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            refusal(weak().unwrap_or_else(|| {
                "its certificate has a kind of signature that is not supported, or is of another CA with a \
                 known name; expected SHA-256, SHA-384 or SHA-512 with RSA or ECDSA, or Ed25519"
                    .to_owned()
            }))
        }
        CertExpired { not_after, .. } => of_authority(&format!("expired on {}", date(*not_after))),
        CertNotValidYet { not_before, .. } => {
            of_authority(&format!("is valid only from {}", date(*not_before)))
        }
        EndEntityUsedAsCa => of_authority("may not sign certificates (it needs CA:TRUE)"),
        NameConstraintViolation | MalformedDnsIdentifier | MalformedNameConstraint => {
            of_authority("does not allow its names (name constraints)")
        }
        UnsupportedCriticalExtension => refusal(
            "its certificate or a CA of it has an unknown critical extension, or a policy constraint"
                .to_owned(),
        ),
        MaximumPathDepthExceeded | MaximumPathBuildCallsExceeded | MaximumSignatureChecksExceeded => {
            refusal("its certificate has too many CAs; at most 6 may be below the trusted one".to_owned())
        }
        _ => CertificateError::BadEncoding,
    }
}
