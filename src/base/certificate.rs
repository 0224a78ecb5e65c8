//! Certificate data that is used outside the TLS module.

/// The field of a client certificate that contains the ACL user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameField {
    /// The subject's first common name.
    CommonName,
    /// The URIs among the subject alternative names.
    Uri,
}

/// What INFO reports about a certificate. Ordered by expiry time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateInfo {
    /// The expiry time, as Unix time in seconds.
    pub expires_at: i64,
    /// The serial number in hex.
    pub serial: String,
}
