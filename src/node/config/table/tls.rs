//! TLS. Values have the same meaning as in OpenSSL.

use super::{INT, PORT};
use crate::config::directive::{Directive, choice, flag, number, text};

pub(super) const ROWS: &[Directive] = &[
    number("tls-port", 0, PORT, "0", "The TCP port for TLS clients; 0 means none."),
    flag("tls-cluster", "no", "Use TLS on the cluster bus, and for MIGRATE."),
    flag("tls-replication", "no", "Use TLS to the primary."),
    choice("tls-auth-clients", &["no", "yes", "optional"], "yes", "Whether clients must present a certificate."),
    text("tls-cert-file", "", "Server certificate, optionally with its chain.").of_file(),
    text("tls-key-file", "", "The private key of this node.").of_file(),
    text("tls-key-file-pass", "", "The password of the private key.").sensitive(),
    text("tls-client-cert-file", "", "Certificate for outgoing connections; defaults to tls-cert-file.").of_file(),
    text("tls-client-key-file", "", "The private key for connections that this node opens.").of_file(),
    text("tls-client-key-file-pass", "", "Passphrase of tls-client-key-file.").sensitive(),
    text("tls-dh-params-file", "", "Diffie-Hellman parameters; automatic if empty.").of_file(),
    text("tls-ca-cert-file", "", "File of trusted CA certificates.").of_file(),
    text("tls-ca-cert-dir", "", "Hashed directory of trusted CA certificates.").of_file(),
    text("tls-protocols", "", "Allowed TLS versions; empty means TLSv1.2 and TLSv1.3."),
    text("tls-ciphers", "", "OpenSSL cipher list for TLS 1.2 and earlier."),
    text("tls-ciphersuites", "", "OpenSSL cipher suites for TLS 1.3."),
    flag("tls-prefer-server-ciphers", "no", "Let the node choose the cipher, not the client."),
    flag("tls-session-caching", "yes", "Let clients resume sessions."),
    number("tls-session-cache-size", 0, INT, "20480", "Maximum cached TLS sessions; 0 is no limit."),
    number("tls-session-cache-timeout", 0, INT, "300", "Lifetime of a cached TLS session, in seconds."),
    choice("tls-auth-clients-user", &["CN", "URI", "off"], "off", "Certificate field that names a client's ACL user."),
    number("tls-auto-reload-interval", 0, INT, "0", "Seconds between checks for changed certificate files; 0 is off."),
];
