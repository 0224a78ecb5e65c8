//! Generates test certificates: a CA, certificates signed by it, and an untrusted self-signed one.
//! `tests/server/common` includes this file, too.

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::symm::Cipher;
use openssl::x509::extension::{BasicConstraints, ExtendedKeyUsage};
use openssl::x509::{X509, X509Name};
use std::fs;
use tempfile::TempDir;

/// The password of `locked.key`.
pub const PASSWORD: &str = "secret";

/// A temporary directory with `ca.crt`, and a `.crt` and `.key` file each for `node`, `client` and `stranger`. The CA has not
/// signed `stranger.crt`. `locked.key` is `node.key` encrypted with a password. The certificates `expiring`, `expired`,
/// `future` and `server-only` have the defects that their names say.
pub struct Certificates(TempDir);

impl Certificates {
    /// Generates the certificates and keys.
    pub fn make() -> Certificates {
        let directory = tempfile::tempdir().expect("failed to create a directory");
        let write =
            |name: &str, bytes: Vec<u8>| fs::write(directory.path().join(name), bytes).expect("failed to write a file");
        let authority = sign("authority", None);
        write("ca.crt", authority.0.to_pem().expect("failed to encode PEM"));
        for name in ["node", "client", "stranger", "expiring", "expired", "future", "server-only"] {
            let (certificate, key) = sign(name, (name != "stranger").then_some(&authority));
            write(&format!("{name}.crt"), certificate.to_pem().expect("failed to encode PEM"));
            write(&format!("{name}.key"), key.private_key_to_pem_pkcs8().expect("failed to encode PEM"));
            if name == "node" {
                let locked = key.private_key_to_pem_pkcs8_passphrase(Cipher::aes_256_cbc(), PASSWORD.as_bytes());
                write("locked.key", locked.expect("failed to encode PEM"));
            }
        }
        Certificates(directory)
    }

    /// The path of one of the files.
    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("the path is valid UTF-8").to_owned()
    }
}

/// Generates a key and a certificate for `name`, signed by `issuer` or self-signed.
fn sign(name: &str, issuer: Option<&(X509, PKey<Private>)>) -> (X509, PKey<Private>) {
    let make = || {
        let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
        let key = PKey::from_ec_key(EcKey::generate(&group)?)?;
        let mut subject = X509Name::builder()?;
        subject.append_entry_by_nid(Nid::COMMONNAME, name)?;
        let subject = subject.build();
        let mut serial = BigNum::new()?;
        serial.rand(64, MsbOption::MAYBE_ZERO, false)?;
        let mut certificate = X509::builder()?;
        certificate.set_version(2)?;
        certificate.set_serial_number(&*serial.to_asn1_integer()?)?;
        certificate.set_subject_name(&subject)?;
        certificate.set_issuer_name(issuer.map_or(&subject, |(issuer, _)| issuer.subject_name()))?;
        certificate.set_pubkey(&key)?;
        let start = match name {
            "expiring" | "expired" => Asn1Time::from_unix(0),
            "future" => Asn1Time::days_from_now(1),
            _ => Asn1Time::days_from_now(0),
        };
        let end = if name == "expired" { Asn1Time::from_unix(1) } else { Asn1Time::days_from_now(2) };
        certificate.set_not_before(&*start?)?;
        certificate.set_not_after(&*end?)?;
        if name == "server-only" {
            certificate.append_extension(ExtendedKeyUsage::new().server_auth().build()?)?;
        }
        if issuer.is_none() {
            certificate.append_extension(BasicConstraints::new().critical().ca().build()?)?;
        }
        certificate.sign(issuer.map_or(&key, |(_, key)| key), MessageDigest::sha256())?;
        Ok::<_, openssl::error::ErrorStack>((certificate.build(), key))
    };
    make().expect("failed to create a certificate")
}
