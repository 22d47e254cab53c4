//! Restates a certificate in the form that webpki reads.
//!
//! webpki has the profile of browsers: it refuses version 1, a CA that is used as a server or client, and
//! extensions that it does not know. Go accepts these, and they change nothing in a path. So webpki gets a copy without
//! them. The signature is always checked against the original; a copy is a function of its original alone.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Any, FromDer};

const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const VERSION_3: [u8; 5] = [VERSION, 3, 2, 1, 2];
/// The start of the identifier of ECDSA with SHA-2; one more byte names the size.
const ECDSA: [u8; 9] = [6, 8, 42, 134, 72, 206, 61, 4, 3];

// Extensions, by the last number of 2.5.29.N.
const BASIC_CONSTRAINTS: u8 = 19;
/// CA:TRUE without a path length. webpki reads none over 255, and `chain` checks that of the original.
const AUTHORITY: [u8; 14] = [SEQUENCE, 12, 6, 3, 85, 29, BASIC_CONSTRAINTS, 4, 5, SEQUENCE, 3, 1, 1, 0xff];
/// Policies, their mappings and inhibitAnyPolicy matter only under a policy constraint, which webpki still sees. The
/// extended key usage (37) is checked in `chain`.
const LEFT_OUT: [u8; 4] = [32, 33, 37, 54];

/// The copy of a certificate.
#[derive(Debug)]
pub struct Restated {
    pub der: CertificateDer<'static>,
    /// The part that the signature covers, in the copy and in the original.
    signed: Vec<u8>,
    original: Vec<u8>,
}

impl Restated {
    /// None if the certificate cannot be parsed. `is_leaf`: it is that of the other side, not of a CA.
    pub fn of(certificate: &[u8], is_leaf: bool) -> Option<Restated> {
        let [original, algorithm, signature] = items(certificate)?[..] else { return None };
        let fields = items(original)?;
        let fields = if fields.first()?[0] == VERSION { &fields[1..] } else { &fields[..] };
        let [serial, inner_algorithm, issuer, validity, subject, key, optional @ ..] = fields else {
            return None;
        };
        let mut kept = Vec::new();
        for list in optional.iter().filter(|field| field[0] == EXTENSIONS) {
            for extension in items(items(list)?.first()?)? {
                let parts = items(extension)?;
                match parts.first()? {
                    [6, 3, 85, 29, last] if LEFT_OUT.contains(last) => {}
                    [6, 3, 85, 29, BASIC_CONSTRAINTS] => {
                        let value = Any::from_der(parts.last()?).ok()?.1.data;
                        if !is_leaf && basic_constraints(value)?.is_authority {
                            kept.push(&AUTHORITY[..]);
                        }
                    }
                    _ => kept.push(extension),
                }
            }
        }
        let extensions = join(EXTENSIONS, &[&join(SEQUENCE, &kept)]);
        let (inner, outer) = (without_null(inner_algorithm)?, without_null(algorithm)?);
        let signed =
            join(SEQUENCE, &[&VERSION_3, serial, &inner, issuer, validity, subject, key, &extensions]);
        let der = join(SEQUENCE, &[&signed, &outer, signature]).into();
        Some(Restated { der, signed, original: original.to_vec() })
    }
}

/// The extension that says whether a certificate is that of a CA.
pub struct BasicConstraints {
    pub is_authority: bool,
    pub path_length: Option<u64>,
}

/// Reads the value of the extension. As in Go a path length may have 63 bits; x509-parser reads 32.
pub fn basic_constraints(value: &[u8]) -> Option<BasicConstraints> {
    let fields = items(value).filter(|_| value.first() == Some(&SEQUENCE))?;
    let (is_authority, rest) = match &fields[..] {
        [[1, 1, flag], rest @ ..] => (*flag != 0, rest),
        all => (false, all),
    };
    let path_length = match rest {
        [] => None,
        [number] => Some(u64::try_from(i64::from_der(number).ok()?.1).ok()?),
        _ => return None,
    };
    Some(BasicConstraints { is_authority, path_length })
}

/// Some versions of Java give ECDSA a parameter, which Go ignores.
fn without_null(algorithm: &[u8]) -> Option<Vec<u8>> {
    Some(match items(algorithm)?[..] {
        [id, [5, 0]] if id.starts_with(&ECDSA) => join(SEQUENCE, &[id]),
        _ => algorithm.to_vec(),
    })
}

/// The values in a constructed value of DER, each with its tag and length.
fn items(value: &[u8]) -> Option<Vec<&[u8]>> {
    let mut content = Any::from_der(value).ok()?.1.data;
    let mut found = Vec::new();
    while !content.is_empty() {
        let (rest, _) = Any::from_der(content).ok()?;
        found.push(&content[..content.len() - rest.len()]);
        content = rest;
    }
    Some(found)
}

/// The reverse of `items`.
fn join(tag: u8, items: &[&[u8]]) -> Vec<u8> {
    let content = items.concat();
    let digits = content.len().to_be_bytes();
    let digits = &digits[content.len().leading_zeros() as usize / 8..];
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => [&[tag, short], &content[..]].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, &content].concat(),
    }
}

/// An algorithm that is asked about the signature of a copy, and checks that of the original.
#[derive(Debug)]
pub struct OfOriginal<'a> {
    pub algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub copies: &'a [Restated],
}

impl SignatureVerificationAlgorithm for OfOriginal<'_> {
    fn verify_signature(&self, key: &[u8], signed: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let mut found =
            self.copies.iter().filter(|copy| copy.signed == signed && copy.der.ends_with(signature));
        // The other checks have read an original, too. Two that pass for one copy could differ in what they allow.
        let copy = found.next().filter(|first| found.all(|other| other.original == first.original));
        self.algorithm.verify_signature(key, &copy.ok_or(InvalidSignature)?.original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_are_joined_and_split_again() {
        for length in (0..600).chain(65_500..65_600) {
            let (first, second) = (join(4, &[&vec![7; length]]), join(5, &[]));
            assert_eq!(items(&join(SEQUENCE, &[&first, &second])), Some(vec![&first[..], &second[..]]));
        }
    }
}
