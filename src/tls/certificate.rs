//! Reads names and expiry times from certificates.

use coreslot_base::certificate::{CertificateInfo, NameField};
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::nid::Nid;
use openssl::x509::{X509, X509Ref, X509VerifyResult};
use std::path::{Path, PathBuf};

/// The longest notice of an expiry. A short-lived certificate gets a fifth of its lifetime, which is after its usual renewal.
const NOTICE_SECONDS: i64 = 14 * 86_400;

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
    let serial = certificate.serial_number().to_bn().ok()?.to_hex_str().ok()?.to_string();
    Some(CertificateInfo { expires_at: unix_seconds(certificate.not_after())?, serial })
}

fn unix_seconds(time: &Asn1TimeRef) -> Option<i64> {
    let time = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    Some(i64::from(time.days) * 86_400 + i64::from(time.secs))
}

/// The Unix times at which a set of certificates starts to work, needs renewal, and stops working.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadlines {
    pub start: i64,
    pub renewal: i64,
    pub expiry: i64,
}

impl Deadlines {
    /// Considers `own`, and for each the longest-lived of its issuers in `ca_files`.
    pub fn of(own: &[&X509Ref], ca_files: &[PathBuf]) -> Deadlines {
        let trusted = Vec::from_iter(ca_files.iter().flat_map(|path| read_all(path)));
        let issuers = own.iter().filter_map(|own| {
            let issuers = trusted.iter().filter(|ca| ca.issued(own) == X509VerifyResult::OK);
            issuers.max_by_key(|ca| unix_seconds(ca.not_after())).map(|ca| &**ca)
        });
        let mut deadlines = Deadlines { start: i64::MIN, renewal: i64::MAX, expiry: i64::MAX };
        for certificate in issuers.chain(own.iter().copied()) {
            if let Some((start, end)) =
                unix_seconds(certificate.not_before()).zip(unix_seconds(certificate.not_after()))
            {
                deadlines.start = deadlines.start.max(start);
                deadlines.renewal = deadlines.renewal.min(end - NOTICE_SECONDS.min((end - start) / 5));
                deadlines.expiry = deadlines.expiry.min(end);
            }
        }
        deadlines
    }
}

fn read_all(path: &Path) -> Vec<X509> {
    std::fs::read(path).ok().and_then(|text| X509::stack_from_pem(&text).ok()).unwrap_or_default()
}

/// Reads a PEM file, and returns the details of the certificate that expires first.
pub(super) fn earliest_in(path: &Path) -> Option<CertificateInfo> {
    read_all(path).iter().filter_map(|certificate| describe(certificate)).min()
}
