//! What this node shows to others, and whom it trusts: its certificates, keys and authorities, made of the `tls-`
//! directives.
//!
//! Every thread has a clone of the one identity. The bus core loads it, at the start and on CONFIG SET; connections made
//! from then on follow the new one, earlier ones keep what they have. Invariant: one that can't be loaded changes nothing.

use super::native;
use super::session::{Error, Session, words};
use crate::base::certificate::CertificateInfo;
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

/// What the directives say. Texts that are not given are none, also where the file has an empty one.
#[derive(Clone, Default)]
pub struct Options {
    /// What this node shows.
    pub own: Pair,
    /// What it shows where it is the client; if that is not whole, `own`.
    pub client: Pair,
    /// Trusted authorities.
    pub ca_file: Option<String>,
    /// The same, one a file, named by their hashes.
    pub ca_folder: Option<String>,
    /// Whether clients must show a certificate.
    pub client_auth: ClientAuth,
    /// Whether this node opens connections with TLS: then it must trust somebody.
    pub opens_connections: bool,
    /// Names of versions, between spaces.
    pub protocols: Option<String>,
    /// For TLS 1.2 and before.
    pub ciphers: Option<String>,
    /// For TLS 1.3.
    pub ciphersuites: Option<String>,
    /// Whether the server's order of ciphers counts, not the client's.
    pub prefer_server_ciphers: bool,
    /// Diffie-Hellman parameters.
    pub dh_params_file: Option<String>,
    /// Whether sessions can be resumed.
    pub session_caching: bool,
    /// How many.
    pub session_cache_size: i32,
    /// For how many seconds.
    pub session_cache_timeout: u32,
}

/// A certificate and its key, as PEM files.
#[derive(Clone, Default)]
pub struct Pair {
    /// The certificate, perhaps with those that lead to an authority.
    pub cert_file: Option<String>,
    /// Its private key.
    pub key_file: Option<String>,
    /// The password of the key.
    pub key_password: Option<String>,
}

/// Whether clients must show a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// They are not asked for one.
    No,
    /// They may, and it must be good.
    Optional,
    /// Nobody comes in without.
    #[default]
    Yes,
}

/// See the module's header. Before it is loaded, it refuses every connection.
#[derive(Clone, Debug, Default)]
pub struct Identity(Arc<RwLock<Option<Contexts>>>);

#[derive(Clone, Debug)]
struct Contexts {
    server: SslContext,
    /// For other nodes: one that shows a certificate must not go on with the session of a client that showed none.
    bus: SslContext,
    client: SslContext,
    client_auth: ClientAuth,
    files: Arc<LoadedFiles>,
}

#[derive(Debug)]
struct LoadedFiles {
    versions: Vec<FileVersion>,
    certificates: [Option<CertificateInfo>; 3],
}

/// A file's inode, size and change time, or `None` if it is missing.
type FileVersion = Option<(u64, u64, i64, i64)>;

impl Identity {
    /// Takes what `options` say for all connections from now on.
    ///
    /// # Errors
    /// In Redis's words, with the file that is to blame.
    pub fn load(&self, options: &Options) -> Result<(), String> {
        let contexts = Contexts::new(options)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(contexts);
        Ok(())
    }

    /// Returns whether a file has changed since it was loaded.
    pub fn is_outdated(&self, options: &Options) -> bool {
        self.contexts().is_some_and(|contexts| contexts.files.versions != options.file_versions())
    }

    /// The server certificate, the client certificate, and the CA certificate that expires first.
    pub fn certificates(&self) -> [Option<CertificateInfo>; 3] {
        self.contexts().map(|contexts| contexts.files.certificates.clone()).unwrap_or_default()
    }

    /// Becomes, in all its clones, what `other` is.
    pub fn become_like(&self, other: &Identity) {
        let contexts = other.contexts();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = contexts;
    }

    /// The session of a connection that somebody has opened to this node.
    ///
    /// # Errors
    /// When nothing was loaded.
    pub fn accept(&self) -> Result<Session, Error> {
        let contexts = self.contexts().ok_or_else(not_loaded)?;
        accept(&contexts.server, contexts.client_auth)
    }

    /// The same where that is another node, which must show a certificate whatever clients have to.
    ///
    /// # Errors
    /// When nothing was loaded.
    pub fn accept_peer(&self) -> Result<Session, Error> {
        accept(&self.contexts().ok_or_else(not_loaded)?.bus, ClientAuth::Yes)
    }

    /// The session of a connection that this node has opened. Any name in the other side's certificate will do, if an
    /// authority vouches for it: nodes are known by address.
    ///
    /// # Errors
    /// When nothing was loaded.
    pub fn connect(&self) -> Result<Session, Error> {
        let contexts = self.contexts().ok_or_else(not_loaded)?;
        let mut ssl = Ssl::new(&contexts.client)?;
        ssl.set_connect_state();
        Session::new(ssl)
    }

    fn contexts(&self) -> Option<Contexts> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn not_loaded() -> Error {
    Error::new("TLS is not configured")
}

/// A session for who has opened the connection.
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
        // Taken first, so that a file replaced during loading is loaded again.
        let versions = options.file_versions();
        let server = incoming(options, options.session_caching)?;
        let has_client_pair = options.client.cert_file.is_some() && options.client.key_file.is_some();
        let client = if has_client_pair { context(options, &options.client)?.build() } else { server.clone() };
        let certificates = [
            server.certificate().and_then(CertificateInfo::of),
            client.certificate().filter(|_| has_client_pair).and_then(CertificateInfo::of),
            options.ca_files().iter().filter_map(|path| CertificateInfo::earliest_in(path)).min(),
        ];
        let files = Arc::new(LoadedFiles { versions, certificates });
        Ok(Contexts { server, bus: incoming(options, false)?, client, client_auth: options.client_auth, files })
    }
}

/// The context for connections that others open.
fn incoming(options: &Options, session_caching: bool) -> Result<SslContext, String> {
    let mut server = context(options, &options.own)?;
    if session_caching {
        server.set_session_cache_mode(SslSessionCacheMode::SERVER);
        server.set_session_cache_size(options.session_cache_size);
        native::set_session_timeout(&mut server, options.session_cache_timeout);
        server.set_session_id_context(b"coreslot").map_err(|error| words(&error))?;
    } else {
        server.set_session_cache_mode(SslSessionCacheMode::OFF);
        // Tickets are sessions that the client keeps.
        server.set_options(SslOptions::NO_TICKET);
        server.set_num_tickets(0).map_err(|error| words(&error))?;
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

    /// Refuses what no file can mend.
    fn check(&self) -> Result<(), String> {
        if self.own.cert_file.is_none() {
            return Err("No tls-cert-file configured!".into());
        }
        if self.own.key_file.is_none() {
            return Err("No tls-key-file configured!".into());
        }
        let trusts = self.ca_file.is_some() || self.ca_folder.is_some();
        if !trusts && (self.client_auth != ClientAuth::No || self.opens_connections) {
            return Err(
                "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
                        tls-auth-clients are enabled!"
                    .into(),
            );
        }
        // What becomes a text of C can't have a zero byte.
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

/// Returns what both sides' contexts have in common.
fn context(options: &Options, pair: &Pair) -> Result<SslContextBuilder, String> {
    let mut context = SslContextBuilder::new(SslMethod::tls()).map_err(|error| words(&error))?;
    context.set_options(
        versions_refused(options.protocols.as_deref())?
            | SslOptions::NO_SSLV2
            | SslOptions::NO_SSLV3
            | SslOptions::NO_COMPRESSION
            | SslOptions::NO_RENEGOTIATION
            | SslOptions::DONT_INSERT_EMPTY_FRAGMENTS
            | SslOptions::SINGLE_DH_USE,
    );
    // An idle connection keeps no buffers.
    context.set_mode(SslMode::RELEASE_BUFFERS);
    context.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    load_pair(&mut context, pair)?;
    if options.ca_file.is_some() || options.ca_folder.is_some() {
        context
            .load_verify_locations(
                options.ca_file.as_deref().map(Path::new),
                options.ca_folder.as_deref().map(Path::new),
            )
            .map_err(|error| format!("Failed to configure CA certificate(s) file/directory: {}", words(&error)))?;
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
        .map_err(|error| format!("Failed to load certificate: {cert}: {}", words(&error)))?;
    let refused = |reason: String| format!("Failed to load private key: {key}: {reason}");
    let pem = fs::read(key).map_err(|error| refused(error.to_string()))?;
    let loaded = read_key(&pem, pair.key_password.as_deref()).map_err(|error| refused(words(&error)))?;
    context.set_private_key(&loaded).map_err(|error| refused(words(&error)))?;
    context.check_private_key().map_err(|error| refused(words(&error)))
}

/// A key that needs a password which is not given is refused: OpenSSL alone would ask for it at the terminal.
fn read_key(pem: &[u8], password: Option<&str>) -> Result<PKey<Private>, ErrorStack> {
    PKey::private_key_from_pem_callback(pem, |room| {
        let password = password.unwrap_or_default().as_bytes();
        match room.get_mut(..password.len()) {
            Some(room) if !password.is_empty() => {
                room.copy_from_slice(password);
                Ok(password.len())
            }
            _ => Err(ErrorStack::get()),
        }
    })
}

fn load_dh_params(context: &mut SslContextBuilder, file: &str) -> Result<(), String> {
    let pem = fs::read(file).map_err(|error| format!("Failed to load {file}: {error}"))?;
    let params = Dh::params_from_pem(&pem).map_err(|_| format!("{file}: failed to read DH params."))?;
    context.set_tmp_dh(&params).map_err(|error| format!("Failed to load DH params file: {file}: {}", words(&error)))
}

/// The versions that are not in `names`; without names, those before 1.2.
fn versions_refused(names: Option<&str>) -> Result<SslOptions, String> {
    const VERSIONS: [(&str, SslOptions); 4] = [
        ("TLSv1", SslOptions::NO_TLSV1),
        ("TLSv1.1", SslOptions::NO_TLSV1_1),
        ("TLSv1.2", SslOptions::NO_TLSV1_2),
        ("TLSv1.3", SslOptions::NO_TLSV1_3),
    ];
    let mut refused = VERSIONS.iter().fold(SslOptions::empty(), |all, (_, version)| all | *version);
    for name in names.unwrap_or("TLSv1.2 TLSv1.3").split(' ') {
        let known = VERSIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        let (_, version) = known.ok_or(
            "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'.",
        )?;
        refused.remove(*version);
    }
    Ok(refused)
}
