//! This node's certificates, private keys and trusted CAs, loaded from the `tls-` directives.
//!
//! All threads share one identity. The bus core loads it at startup and on CONFIG SET. A reload affects only new connections.
//! Invariant: a failed load changes nothing.

use super::native;
use super::session::{Error, Session, format_error};
use crate::certificate::{self, Deadlines};
use coreslot_base::certificate::CertificateInfo;
use openssl::dh::Dh;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslSessionCacheMode, SslVerifyMode,
};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

/// The values of the `tls-` directives. Unset and empty strings are both `None`.
#[derive(Clone, Default)]
pub struct Options {
    /// The certificate and key that this node presents.
    pub own: Pair,
    /// The certificate and key for outgoing connections. If either is missing, `own` is used.
    pub client: Pair,
    /// A file of trusted CA certificates.
    pub ca_file: Option<String>,
    /// A directory of trusted CA certificates, one per file, named by hash.
    pub ca_folder: Option<String>,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// Whether this node opens outgoing TLS connections, which requires a trusted CA.
    pub opens_connections: bool,
    /// The enabled protocol versions, separated by spaces.
    pub protocols: Option<String>,
    /// The cipher list for TLS 1.2 and earlier.
    pub ciphers: Option<String>,
    /// The cipher suites for TLS 1.3.
    pub ciphersuites: Option<String>,
    /// Whether the server's cipher preference overrides the client's.
    pub prefer_server_ciphers: bool,
    /// A PEM file of Diffie-Hellman parameters.
    pub dh_params_file: Option<String>,
    /// Whether sessions can be resumed.
    pub session_caching: bool,
    /// The maximum number of cached sessions.
    pub session_cache_size: i32,
    /// The lifetime of a cached session, in seconds.
    pub session_cache_timeout: u32,
}

/// A certificate and its key, as PEM files.
#[derive(Clone, Default)]
pub struct Pair {
    /// The certificate, optionally followed by its chain.
    pub cert_file: Option<String>,
    /// The certificate's private key.
    pub key_file: Option<String>,
    /// The password of the key.
    pub key_password: Option<String>,
}

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    No,
    /// A certificate is optional, but must be valid if presented.
    Optional,
    /// A valid certificate is required.
    #[default]
    Yes,
}

/// A shared, reloadable handle to the node's TLS contexts. It rejects all connections until it is loaded.
#[derive(Clone, Debug, Default)]
pub struct Identity(Arc<RwLock<Option<Contexts>>>);

#[derive(Clone, Debug)]
struct Contexts {
    server: SslContext,
    /// The context for incoming cluster bus connections. It is separate from `server`, so that a peer cannot skip authentication
    /// by resuming a client session that had no certificate.
    bus: SslContext,
    client: SslContext,
    client_auth: ClientAuth,
    files: Arc<LoadedFiles>,
}

#[derive(Debug)]
struct LoadedFiles {
    versions: Vec<FileVersion>,
    certificates: [Option<CertificateInfo>; 3],
    deadlines: Deadlines,
    /// Whether a peer with the same files would refuse this node's connections.
    is_rejected: bool,
}

/// A file's inode, size and change time, or `None` if it is missing.
type FileVersion = Option<(u64, u64, i64, i64)>;

impl Identity {
    /// Loads `options` and applies them to new connections.
    ///
    /// # Errors
    /// Returns Redis's error message, which names the offending file.
    pub fn load(&self, options: &Options) -> Result<(), String> {
        let contexts = Contexts::new(options)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(contexts);
        Ok(())
    }

    /// Returns whether a certificate, key, CA or DH parameter file has changed since it was loaded.
    pub fn is_outdated(&self, options: &Options) -> bool {
        self.contexts().is_some_and(|contexts| contexts.files.versions != options.file_versions())
    }

    /// Returns the server certificate, the client certificate, and the CA certificate that expires first.
    pub fn certificates(&self) -> [Option<CertificateInfo>; 3] {
        self.contexts().map(|contexts| contexts.files.certificates.clone()).unwrap_or_default()
    }

    /// Returns `ok`, `expiring`, `expired` or `rejected`, at a Unix time in seconds. Returns `None` until it is loaded.
    #[doc(hidden)]
    pub fn status(&self, now: i64) -> Option<&'static str> {
        let contexts = self.0.read().unwrap_or_else(PoisonError::into_inner);
        Some(match &*contexts.as_ref()?.files {
            LoadedFiles { deadlines, .. } if now >= deadlines.expiry => "expired",
            LoadedFiles { is_rejected: true, .. } => "rejected",
            LoadedFiles { deadlines, .. } if now >= deadlines.renewal => "expiring",
            _ => "ok",
        })
    }

    /// Returns the Unix times in seconds at which this node's certificates and their CAs are all valid.
    #[doc(hidden)]
    pub fn validity(&self) -> Option<std::ops::Range<i64>> {
        self.contexts().map(|contexts| contexts.files.deadlines.start..contexts.files.deadlines.expiry)
    }

    /// Replaces the contexts of this identity and all its clones with the contexts that `other` has loaded.
    pub fn become_like(&self, other: &Identity) {
        let contexts = other.contexts();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = contexts;
    }

    /// Creates the session for an incoming client connection.
    ///
    /// # Errors
    /// The identity has not been loaded.
    pub fn accept(&self) -> Result<Session, Error> {
        let contexts = self.contexts().ok_or_else(not_loaded)?;
        accept(&contexts.server, contexts.client_auth)
    }

    /// Creates the session for an incoming connection from another node, which must always present a certificate.
    ///
    /// # Errors
    /// The identity has not been loaded.
    pub fn accept_peer(&self) -> Result<Session, Error> {
        accept(&self.contexts().ok_or_else(not_loaded)?.bus, ClientAuth::Yes)
    }

    /// Creates the session for an outgoing connection. The peer's certificate must have a trusted issuer, but its name is not
    /// checked, because nodes are identified by address.
    ///
    /// # Errors
    /// The identity has not been loaded.
    pub fn connect(&self) -> Result<Session, Error> {
        connect(&self.contexts().ok_or_else(not_loaded)?.client)
    }

    fn contexts(&self) -> Option<Contexts> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn not_loaded() -> Error {
    Error::new("TLS is not configured")
}

fn connect(context: &SslContext) -> Result<Session, Error> {
    let mut ssl = Ssl::new(context)?;
    ssl.set_connect_state();
    Session::new(ssl)
}

/// Creates a server-side session.
fn accept(context: &SslContext, client_auth: ClientAuth) -> Result<Session, Error> {
    let mut ssl = Ssl::new(context)?;
    ssl.set_accept_state();
    ssl.set_verify(match client_auth {
        ClientAuth::No => SslVerifyMode::NONE,
        ClientAuth::Optional => SslVerifyMode::PEER,
        ClientAuth::Yes => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
    });
    Session::new(ssl)
}

impl Contexts {
    fn new(options: &Options) -> Result<Contexts, String> {
        options.check()?;
        // Record the file versions before reading the files, so that a file replaced during loading is later seen as changed.
        let versions = options.file_versions();
        let server = incoming(options, options.session_caching)?;
        let has_client_pair = options.client.cert_file.is_some() && options.client.key_file.is_some();
        let client = if has_client_pair { context(options, &options.client)?.build() } else { server.clone() };
        let certificates = [
            server.certificate().and_then(certificate::describe),
            client.certificate().filter(|_| has_client_pair).and_then(certificate::describe),
            options.ca_files().iter().filter_map(|path| certificate::earliest_in(path)).min(),
        ];
        let own = Vec::from_iter([&server, &client].into_iter().filter_map(|context| context.certificate()));
        let deadlines = Deadlines::of(&own, &options.ca_files());
        let bus = incoming(options, false)?;
        let is_rejected = options.opens_connections && connect_to_self(&client, &bus).is_err();
        let files = Arc::new(LoadedFiles { versions, certificates, deadlines, is_rejected });
        Ok(Contexts { server, bus, client, client_auth: options.client_auth, files })
    }
}

/// Performs a handshake in memory, which checks both certificates' issuers, validity periods and purposes.
fn connect_to_self(client: &SslContext, server: &SslContext) -> Result<(), Error> {
    const MAX_FLIGHTS: usize = 6;
    let mut sessions = [connect(client)?, accept(server, ClientAuth::Yes)?];
    for _ in 0..MAX_FLIGHTS {
        let mut wire = Vec::new();
        sessions[0].take_output(&mut wire);
        sessions[1].receive(&wire, &mut Vec::new())?;
        sessions.reverse();
    }
    Ok(())
}

/// Builds a context for incoming connections.
fn incoming(options: &Options, session_caching: bool) -> Result<SslContext, String> {
    let mut server = context(options, &options.own)?;
    if session_caching {
        server.set_session_cache_mode(SslSessionCacheMode::SERVER);
        server.set_session_cache_size(options.session_cache_size);
        native::set_session_timeout(&mut server, options.session_cache_timeout);
        server.set_session_id_context(b"coreslot").map_err(|error| format_error(&error))?;
    } else {
        server.set_session_cache_mode(SslSessionCacheMode::OFF);
        // Also disable session tickets, which would allow resumption without the server's cache.
        server.set_options(SslOptions::NO_TICKET);
        server.set_num_tickets(0).map_err(|error| format_error(&error))?;
    }
    if options.prefer_server_ciphers {
        server.set_options(SslOptions::CIPHER_SERVER_PREFERENCE);
    }
    match &options.dh_params_file {
        Some(file) => load_dh_params(&mut server, file)?,
        None => native::choose_dh_params(&mut server),
    }
    Ok(server.build())
}

impl Options {
    fn ca_files(&self) -> Vec<PathBuf> {
        let entries = self.ca_folder.iter().flat_map(fs::read_dir).flatten().flatten();
        let mut paths: Vec<PathBuf> =
            entries.map(|entry| entry.path()).chain(self.ca_file.iter().map(PathBuf::from)).collect();
        paths.retain(|path| path.is_file());
        paths.sort();
        paths
    }

    fn file_versions(&self) -> Vec<FileVersion> {
        let Options { own, client, .. } = self;
        let named = [&own.cert_file, &own.key_file, &client.cert_file, &client.key_file, &self.dh_params_file];
        let paths = named.into_iter().flatten().map(PathBuf::from).chain(self.ca_files());
        paths
            .map(|path| fs::metadata(path).ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec())))
            .collect()
    }

    /// Validates the options without reading any files.
    fn check(&self) -> Result<(), String> {
        if self.own.cert_file.is_none() {
            return Err("No tls-cert-file configured!".into());
        }
        if self.own.key_file.is_none() {
            return Err("No tls-key-file configured!".into());
        }
        let has_ca = self.ca_file.is_some() || self.ca_folder.is_some();
        if !has_ca && (self.client_auth != ClientAuth::No || self.opens_connections) {
            return Err(
                "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
                        tls-auth-clients are enabled!"
                    .into(),
            );
        }
        // These become C strings, which cannot contain NUL.
        let texts = [
            &self.own.cert_file,
            &self.client.cert_file,
            &self.ca_file,
            &self.ca_folder,
            &self.ciphers,
            &self.ciphersuites,
        ];
        match texts.into_iter().flatten().find(|text| text.contains('\0')) {
            Some(text) => Err(format!("There is a zero byte in {text:?}")),
            None => Ok(()),
        }
    }
}

/// Returns a builder with the settings common to client and server contexts.
fn context(options: &Options, pair: &Pair) -> Result<SslContextBuilder, String> {
    let mut context = SslContextBuilder::new(SslMethod::tls()).map_err(|error| format_error(&error))?;
    context.set_options(
        disabled_versions(options.protocols.as_deref())?
            | SslOptions::NO_SSLV2
            | SslOptions::NO_SSLV3
            | SslOptions::NO_COMPRESSION
            | SslOptions::NO_RENEGOTIATION
            | SslOptions::DONT_INSERT_EMPTY_FRAGMENTS
            | SslOptions::SINGLE_DH_USE,
    );
    // Make OpenSSL free its buffers while a connection is idle.
    context.set_mode(SslMode::RELEASE_BUFFERS);
    context.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    load_pair(&mut context, pair)?;
    if options.ca_file.is_some() || options.ca_folder.is_some() {
        context
            .load_verify_locations(
                options.ca_file.as_deref().map(Path::new),
                options.ca_folder.as_deref().map(Path::new),
            )
            .map_err(|error| {
                format!("Failed to configure CA certificate(s) file/directory: {}", format_error(&error))
            })?;
    }
    if let Some(ciphers) = &options.ciphers {
        context.set_cipher_list(ciphers).map_err(|_| format!("Failed to configure ciphers: {ciphers}"))?;
    }
    if let Some(suites) = &options.ciphersuites {
        context.set_ciphersuites(suites).map_err(|_| format!("Failed to configure ciphersuites: {suites}"))?;
    }
    Ok(context)
}

fn load_pair(context: &mut SslContextBuilder, pair: &Pair) -> Result<(), String> {
    let (cert, key) = (pair.cert_file.as_deref().unwrap_or_default(), pair.key_file.as_deref().unwrap_or_default());
    context
        .set_certificate_chain_file(cert)
        .map_err(|error| format!("Failed to load certificate: {cert}: {}", format_error(&error)))?;
    let key_error = |reason: String| format!("Failed to load private key: {key}: {reason}");
    let pem = fs::read(key).map_err(|error| key_error(error.to_string()))?;
    let loaded = read_key(&pem, pair.key_password.as_deref()).map_err(|error| key_error(format_error(&error)))?;
    context.set_private_key(&loaded).map_err(|error| key_error(format_error(&error)))?;
    context.check_private_key().map_err(|error| key_error(format_error(&error)))
}

/// Parses a private key. Fails if a required password is missing, instead of prompting on the terminal as OpenSSL does by
/// default.
fn read_key(pem: &[u8], password: Option<&str>) -> Result<PKey<Private>, ErrorStack> {
    PKey::private_key_from_pem_callback(pem, |buffer| {
        let password = password.unwrap_or_default().as_bytes();
        match buffer.get_mut(..password.len()) {
            Some(buffer) if !password.is_empty() => {
                buffer.copy_from_slice(password);
                Ok(password.len())
            }
            _ => Err(ErrorStack::get()),
        }
    })
}

fn load_dh_params(context: &mut SslContextBuilder, file: &str) -> Result<(), String> {
    let pem = fs::read(file).map_err(|error| format!("Failed to load {file}: {error}"))?;
    let params = Dh::params_from_pem(&pem).map_err(|_| format!("{file}: failed to read DH params."))?;
    context
        .set_tmp_dh(&params)
        .map_err(|error| format!("Failed to load DH params file: {file}: {}", format_error(&error)))
}

/// Returns the options that disable all protocol versions not in `names`. If `names` is `None`, the versions before TLS 1.2 are
/// disabled.
fn disabled_versions(names: Option<&str>) -> Result<SslOptions, String> {
    const VERSIONS: [(&str, SslOptions); 4] = [
        ("TLSv1", SslOptions::NO_TLSV1),
        ("TLSv1.1", SslOptions::NO_TLSV1_1),
        ("TLSv1.2", SslOptions::NO_TLSV1_2),
        ("TLSv1.3", SslOptions::NO_TLSV1_3),
    ];
    let mut disabled = VERSIONS.iter().fold(SslOptions::empty(), |all, (_, version)| all | *version);
    for name in names.unwrap_or("TLSv1.2 TLSv1.3").split(' ') {
        let known = VERSIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        let (_, version) = known.ok_or(
            "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'.",
        )?;
        disabled.remove(*version);
    }
    Ok(disabled)
}
