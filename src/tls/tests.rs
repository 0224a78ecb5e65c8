//! Tests pairs of in-memory sessions, and configuration errors.

use super::testing::{Certificates, PASSWORD};
use super::*;
use proptest::prelude::*;

fn pair(files: &Certificates, name: &str) -> Pair {
    let path = |kind| Some(files.path(&format!("{name}.{kind}")));
    Pair { cert_file: path("crt"), key_file: path("key"), key_password: None }
}

fn options(files: &Certificates) -> Options {
    Options { own: pair(files, "node"), ca_file: Some(files.path("ca.crt")), ..Options::default() }
}

fn identity(options: &Options) -> Identity {
    let identity = Identity::default();
    identity.load(options).unwrap();
    identity
}

fn load_error(options: &Options) -> String {
    Identity::default().load(options).unwrap_err()
}

/// Delivers the output of `from` to `to` in chunks of `size` bytes. Returns the plaintext.
fn deliver(from: &mut Session, to: &mut Session, size: usize) -> Result<Vec<u8>, Error> {
    let (mut wire, mut plain) = (Vec::new(), Vec::new());
    from.take_output(&mut wire);
    wire.chunks(size).try_for_each(|chunk| to.receive(chunk, &mut plain))?;
    Ok(plain)
}

/// Performs a handshake. Returns the client and server sessions.
fn handshake(client: &Identity, server: &Identity) -> Result<(Session, Session), Error> {
    let (mut client, mut server) = (client.connect()?, server.accept()?);
    for _ in 0..3 {
        deliver(&mut client, &mut server, usize::MAX)?;
        deliver(&mut server, &mut client, usize::MAX)?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok((client, server))
}

#[test]
fn send_is_buffered_during_handshake() {
    let files = &Certificates::make();
    let identity = identity(&options(files));
    let (mut client, mut server) = (identity.connect().unwrap(), identity.accept().unwrap());
    client.send(b"PING").unwrap();
    let mut received = deliver(&mut client, &mut server, 7).unwrap();
    deliver(&mut server, &mut client, 1).unwrap();
    received.extend(deliver(&mut client, &mut server, 3).unwrap());
    assert_eq!(received, b"PING");
}

#[test]
fn close_notify_closes_one_direction() {
    let files = &Certificates::make();
    let identity = identity(&options(files));
    let (mut client, mut server) = handshake(&identity, &identity).unwrap();
    client.send(b"QUIT").unwrap();
    client.close();
    assert_eq!(deliver(&mut client, &mut server, 100).unwrap(), b"QUIT");
    assert!(server.is_closed() && !client.is_closed());
    server.send(b"OK").unwrap();
    assert_eq!(deliver(&mut server, &mut client, 100).unwrap(), b"OK");
}

#[test]
fn plaintext_is_rejected() {
    let files = &Certificates::make();
    let mut server = identity(&options(files)).accept().unwrap();
    let error = server.receive(b"PING\r\n", &mut Vec::new()).unwrap_err();
    assert!(error.to_string().starts_with("error:0A"), "{error}");
}

#[test]
fn rejected_client_receives_alert() {
    let files = &Certificates::make();
    let untrusted = identity(&Options { own: pair(files, "stranger"), ..options(files) });
    let (mut client, mut server) = (untrusted.connect().unwrap(), identity(&options(files)).accept().unwrap());
    deliver(&mut client, &mut server, 100).unwrap();
    deliver(&mut server, &mut client, 100).unwrap();
    deliver(&mut client, &mut server, 100).unwrap_err();
    let error = deliver(&mut server, &mut client, 100).unwrap_err();
    assert!(error.to_string().contains("alert unknown ca"), "{error}");
}

#[test]
fn client_certificate_is_verified_only_if_requested() {
    let files = &Certificates::make();
    let with = |client_auth| identity(&Options { client_auth, ..options(files) });
    let untrusted = identity(&Options { own: pair(files, "stranger"), ..options(files) });
    let trusted = identity(&options(files));
    assert!(handshake(&trusted, &with(ClientAuth::Yes)).is_ok());
    assert!(handshake(&untrusted, &with(ClientAuth::Yes)).is_err());
    assert!(handshake(&untrusted, &with(ClientAuth::Optional)).is_err());
    assert!(handshake(&untrusted, &with(ClientAuth::No)).is_ok());
}

#[test]
fn untrusted_server_is_rejected() {
    let files = &Certificates::make();
    let untrusted = identity(&Options { own: pair(files, "stranger"), ..options(files) });
    let error = handshake(&identity(&options(files)), &untrusted).unwrap_err();
    assert!(error.to_string().contains("certificate verify failed"), "{error}");
}

#[test]
fn configured_versions_and_ciphers_are_enforced() {
    let files = &Certificates::make();
    let old = identity(&Options { protocols: Some("TLSv1.2".into()), ..options(files) });
    let new = identity(&Options { protocols: Some("tlsv1.3".into()), ..options(files) });
    assert!(handshake(&old, &old).is_ok() && handshake(&new, &new).is_ok() && handshake(&old, &new).is_err());
    let cipher = |ciphers: &str| {
        identity(&Options { protocols: Some("TLSv1.2".into()), ciphers: Some(ciphers.into()), ..options(files) })
    };
    let (aes, chacha) = (cipher("ECDHE-ECDSA-AES128-GCM-SHA256"), cipher("ECDHE-ECDSA-CHACHA20-POLY1305"));
    assert!(handshake(&aes, &aes).is_ok() && handshake(&aes, &chacha).is_err());
}

#[test]
fn reload_is_atomic_and_shared_by_clones() {
    let files = &Certificates::make();
    let node = identity(&options(files));
    let other_core = node.clone();
    assert!(
        node.load(&Options {
            own: Pair { key_file: Some("/nowhere".into()), ..pair(files, "node") },
            ..options(files)
        })
        .is_err()
    );
    let client = identity(&options(files));
    assert!(handshake(&client, &other_core).is_ok());
    node.load(&Options { own: pair(files, "stranger"), ..options(files) }).unwrap();
    assert!(handshake(&client, &other_core).is_err());
}

#[test]
fn encrypted_key_requires_password() {
    let files = &Certificates::make();
    let locked = |password: Option<&str>| {
        let key_file = Some(files.path("locked.key"));
        let own = Pair { key_file, key_password: password.map(str::to_owned), ..pair(files, "node") };
        Identity::default().load(&Options { own, ..options(files) })
    };
    assert!(locked(Some(PASSWORD)).is_ok());
    assert!(locked(Some("wrong")).unwrap_err().starts_with("Failed to load private key: "));
    assert!(locked(None).unwrap_err().starts_with("Failed to load private key: "));
}

#[test]
fn load_errors_name_the_cause() {
    let files = &Certificates::make();
    assert_eq!(load_error(&Options::default()), "No tls-cert-file configured!");
    assert!(load_error(&Options { ca_file: None, ..options(files) }).starts_with("Either tls-ca-cert-file"));
    let missing = Pair { cert_file: Some("/nowhere".into()), ..pair(files, "node") };
    let error = load_error(&Options { own: missing, ..options(files) });
    assert!(error.starts_with("Failed to load certificate: /nowhere: error:"), "{error}");
    assert!(error.contains("No such file or directory"), "{error}");
    let mixed = Pair { key_file: pair(files, "client").key_file, ..pair(files, "node") };
    assert!(load_error(&Options { own: mixed, ..options(files) }).contains("key values mismatch"));
    assert!(
        load_error(&Options { protocols: Some("SSLv3".into()), ..options(files) }).starts_with("Invalid tls-protocols")
    );
    assert!(
        load_error(&Options { ciphers: Some("none\0".into()), ..options(files) }).starts_with("There is a zero byte")
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn fragmentation_preserves_plaintext(
        messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40_000), 1..5),
        sizes in prop::collection::vec(1_usize..20_000, 1..8),
    ) {
        let files = &Certificates::make();
        let identity = identity(&options(files));
        let (mut client, mut server) = handshake(&identity, &identity).unwrap();
        messages.iter().for_each(|bytes| client.send(bytes).unwrap());
        let (mut wire, mut received) = (Vec::new(), Vec::new());
        client.take_output(&mut wire);
        let (mut rest, mut sizes) = (&wire[..], sizes.iter().cycle());
        while !rest.is_empty() {
            let (chunk, after) = rest.split_at(rest.len().min(*sizes.next().unwrap()));
            server.receive(chunk, &mut received).unwrap();
            rest = after;
        }
        prop_assert!(received == messages.concat());
    }
}
