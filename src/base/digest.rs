//! The SHA-1 operations behind Redis's DEBUG DIGEST.

use sha1_smol::Sha1;

/// A SHA-1 digest.
pub type Digest = [u8; 20];

/// Adds `bytes` to `digest`. The result does not depend on the order of the calls.
pub fn xor(digest: &mut Digest, bytes: &[u8]) {
    let hash = Sha1::from(bytes).digest().bytes();
    digest.iter_mut().zip(hash).for_each(|(byte, other)| *byte ^= other);
}

/// Adds `bytes` to `digest`. Unlike with `xor`, the result depends on the order of the calls.
pub fn mix(digest: &mut Digest, bytes: &[u8]) {
    xor(digest, bytes);
    *digest = Sha1::from(*digest).digest().bytes();
}

/// Returns the digest of an ordered pair.
pub fn of_pair(first: &[u8], second: &[u8]) -> Digest {
    let mut digest = Digest::default();
    mix(&mut digest, first);
    mix(&mut digest, second);
    digest
}
