//! Reads names and expiry times from certificates.

use coreslot_base::certificate::{CertificateInfo, NameField};
use openssl::asn1::Asn1Time;
use openssl::nid::Nid;
use openssl::x509::{X509, X509Ref};
use std::path::Path;

pub(super) fn names(field: NameField, certificate: &X509Ref) -> Vec<Vec<u8>> {
    match field {
        NameField::CommonName => {
            // Use the raw bytes, because conversion to a C string would truncate a name at an embedded NUL.
            let entries = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
            entries.take(1).map(|entry| entry.data().as_slice().to_vec()).collect()
        }
        NameField::Uri => {
            let names = certificate.subject_alt_names();
            names.iter().flatten().filter_map(|name| name.uri()).map(Vec::from).collect()
        }
    }
}

pub(super) fn describe(certificate: &X509Ref) -> Option<CertificateInfo> {
    let time = Asn1Time::from_unix(0).ok()?.diff(certificate.not_after()).ok()?;
    let serial = certificate.serial_number().to_bn().ok()?.to_hex_str().ok()?.to_string();
    Some(CertificateInfo { expires_at: i64::from(time.days) * 86_400 + i64::from(time.secs), serial })
}

/// Reads a PEM file, and returns the details of the certificate that expires first.
pub(super) fn earliest_in(path: &Path) -> Option<CertificateInfo> {
    let certificates = X509::stack_from_pem(&std::fs::read(path).ok()?).ok()?;
    certificates.iter().filter_map(|certificate| describe(certificate)).min()
}
