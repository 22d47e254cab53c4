//! Says in words why a handshake or a connection with TLS failed.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use crate::tls::certificate::date;

/// The reason, in one line. "It" is the other side.
pub fn reason_of(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match error {
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::NoCertificatesPresented => "it has sent no certificate".to_owned(),
        Error::InvalidMessage(_) => "it does not use TLS".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            // TLS 1.1 does not have this extension.
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => "it offers no TLS version that is allowed here".to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "it offers no cipher suite that is allowed here".to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "it offers no kind of signature that the key of this side can make".to_owned()
        }
        Error::NoApplicationProtocol => "it offers neither HTTP/2 nor HTTP/1.1".to_owned(),
        other => other.to_string(),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired => "its certificate has expired".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("its certificate expired on {}", date(*not_after))
        }
        CertificateError::NotValidYet => "its certificate is not valid yet".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("its certificate is valid only from {}", date(*not_before))
        }
        CertificateError::Revoked => "its certificate is revoked".to_owned(),
        CertificateError::UnknownIssuer => "its certificate was issued by an unknown CA".to_owned(),
        CertificateError::BadSignature => {
            "its certificate was issued by another CA with a known name".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = if presented.is_empty() { "no host".to_owned() } else { presented.join(", ") };
            format!("its certificate is for {names}, not for {}", expected.to_str())
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its certificate is not for this purpose (extended key usage)".to_owned()
        }
        CertificateError::BadEncoding => "its certificate cannot be read".to_owned(),
        CertificateError::Other(sentence) => sentence.to_string(),
        other => format!("its certificate is invalid: {other}"),
    }
}

/// The other side has ended the connection with an alert (RFC 8446, section 6.2).
fn of_alert(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CertificateRequired => "it requires a certificate",
        AlertDescription::CertificateExpired => "it says that this side's certificate has expired",
        AlertDescription::CertificateRevoked => "it says that this side's certificate is revoked",
        AlertDescription::UnknownCA => "it does not know the CA of this side's certificate",
        AlertDescription::CertificateUnknown => {
            "it does not accept this side's certificate; its names may not be allowed there"
        }
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError
        | AlertDescription::AccessDenied => "it does not accept this side's certificate",
        AlertDescription::ProtocolVersion => "it allows no TLS version that this side offers",
        AlertDescription::HandshakeFailure => "it does not use TLS, or has no cipher suite in common",
        AlertDescription::NoApplicationProtocol => "it serves neither HTTP/2 nor HTTP/1.1",
        _ => "it has ended the connection",
    };
    format!("{text} (alert {alert:?})")
}
