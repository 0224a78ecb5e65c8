//! A user: a name, passwords, and selectors.

use super::selector::{RuleError, Selector};
use coreslot_contract::ack_policy::AckPolicy;
use indexmap::IndexSet;
use sha2::{Digest, Sha256};
use std::sync::{Arc, LazyLock};

/// The name of the default user, which always exists and which new connections use.
pub const DEFAULT: &[u8] = b"default";

/// The prefix of an acknowledgement policy rule. The rule is a single argument: `ack-policy=replicas:2`.
const ACK_POLICY: &str = "ack-policy=";

/// A password's SHA-256 hash in hex, the form used in files and replies.
type Hash = [u8; 64];

/// An ACL user with its credentials and permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user name.
    pub name: Box<[u8]>,
    /// A unique number that distinguishes this user from earlier users of the same name.
    pub born: u64,
    /// Overrides the node's acknowledgement policy for this user's writes.
    pub ack_policy: Option<AckPolicy>,
    enabled: bool,
    without_password: bool,
    /// `Some(true)` for `sanitize-payload`, `Some(false)` for `skip-sanitize-payload`, and `None` if neither is set.
    sanitize: Option<bool>,
    passwords: IndexSet<Hash>,
    root: Selector,
    others: Vec<Selector>,
    unrestricted: bool,
}

impl User {
    /// Creates a disabled user with no permissions, except for all channels if `all_channels` is set.
    pub fn new(name: &[u8], born: u64, all_channels: bool) -> User {
        let mut user = User {
            name: name.into(),
            born,
            ack_policy: None,
            enabled: false,
            without_password: false,
            sanitize: None,
            passwords: IndexSet::new(),
            root: Selector::new(all_channels),
            others: Vec::new(),
            unrestricted: false,
        };
        user.finish();
        user
    }

    /// Creates the default user, with all permissions.
    pub fn default_user(password: &[u8]) -> User {
        let mut user = User::new(DEFAULT, 0, true);
        for rule in [&b"+@all"[..], b"~*", b"&*", b"on"] {
            let applied = user.apply(rule, true);
            debug_assert!(applied.is_ok());
        }
        user.set_only_password(password);
        user.finish();
        user
    }

    /// Returns an unrestricted user that is not in the user table. Scripts of unrestricted users run as this user.
    pub fn superuser() -> Arc<User> {
        static SUPERUSER: LazyLock<Arc<User>> =
            LazyLock::new(|| Arc::new(User { name: (*b"(superuser)").into(), ..User::default_user(b"") }));
        SUPERUSER.clone()
    }

    /// Replaces all passwords, as `requirepass` does. An empty password means `nopass`.
    pub fn set_only_password(&mut self, password: &[u8]) {
        self.passwords.clear();
        self.without_password = password.is_empty();
        self.passwords.extend((!password.is_empty()).then(|| hash(password)));
    }

    /// Applies one rule. `all_channels` reflects `acl-pubsub-default`.
    pub fn apply(&mut self, rule: &[u8], all_channels: bool) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"", _) => {}
            (b"on", _) => self.enabled = true,
            (b"off", _) => self.enabled = false,
            (b"sanitize-payload", _) => self.sanitize = Some(true),
            (b"skip-sanitize-payload", _) => self.sanitize = Some(false),
            (b"nopass", _) => self.reset_passwords(true),
            (b"resetpass", _) => self.reset_passwords(false),
            (_, [b'>', password @ ..]) => self.add_password(hash(password)),
            (_, [b'#', hash @ ..]) => self.add_password(read_hash(hash)?),
            (_, [b'<', password @ ..]) => self.remove_password(hash(password))?,
            (_, [b'!', hash @ ..]) => self.remove_password(read_hash(hash)?)?,
            (_, [b'(', rules @ .., b')']) => self.others.push(Selector::read(rules, all_channels)?),
            (b"ack-policy=default", _) => self.ack_policy = None,
            (lower, _) if lower.starts_with(ACK_POLICY.as_bytes()) => {
                let parts: Vec<&[u8]> = lower[ACK_POLICY.len()..].split(|byte| *byte == b':').collect();
                self.ack_policy = Some(AckPolicy::parse(&parts).ok_or(RuleError::AckPolicy)?);
            }
            (b"clearselectors", _) => self.others.clear(),
            (b"reset", _) => *self = self.reset(all_channels),
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    /// Returns this user without permissions or passwords.
    pub fn reset(&self, all_channels: bool) -> User {
        User { sanitize: Some(true), ..User::new(&self.name, self.born, all_channels) }
    }

    /// Caches derived state. Call it after the last rule.
    pub fn finish(&mut self) {
        self.root.finish();
        self.others.iter_mut().for_each(Selector::finish);
        let unrestricted = self.selectors().any(Selector::is_unrestricted);
        self.unrestricted = unrestricted;
    }

    fn reset_passwords(&mut self, without_password: bool) {
        self.without_password = without_password;
        self.passwords.clear();
    }

    fn add_password(&mut self, password: Hash) {
        self.passwords.insert(password);
        self.without_password = false;
    }

    fn remove_password(&mut self, password: Hash) -> Result<(), RuleError> {
        self.passwords.shift_remove(&password).then_some(()).ok_or(RuleError::NoSuchPassword)
    }

    /// Returns whether `password` authenticates this user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        if !self.enabled || self.without_password {
            return self.enabled;
        }
        let given = hash(password);
        // Compare each hash in constant time.
        let differs = |known: &Hash| known.iter().zip(given).fold(0, |sum, (a, b)| sum | (a ^ b)) != 0;
        self.passwords.iter().any(|known| !differs(known))
    }

    /// Returns whether this user is enabled and accepts every password that its previous version, `before`, accepted.
    pub(super) fn keeps_credentials_of(&self, before: &User) -> bool {
        self.enabled
            && (self.without_password || !before.without_password && before.passwords.is_subset(&self.passwords))
    }

    /// Returns whether the user is enabled and needs no password.
    pub fn is_open(&self) -> bool {
        self.enabled && self.without_password
    }

    /// Returns whether the user has `nopass`, even if it is disabled.
    pub fn is_without_password(&self) -> bool {
        self.without_password
    }

    /// Returns whether the user is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns whether the user has all permissions, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Returns the root selector, which holds the rules outside parentheses.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// Returns the parenthesized selectors.
    pub fn others(&self) -> &[Selector] {
        &self.others
    }

    /// Returns all selectors, the root first.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.others)
    }

    /// Returns the hashes of the user's passwords.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.passwords.iter().map(Hash::as_slice)
    }

    /// Returns the user's flags, in Redis's order.
    pub fn flags(&self) -> impl Iterator<Item = String> {
        let flags = [
            (self.enabled, "on"),
            (!self.enabled, "off"),
            (self.without_password, "nopass"),
            (self.sanitize == Some(false), "skip-sanitize-payload"),
            (self.sanitize == Some(true), "sanitize-payload"),
        ];
        let policy = self.ack_policy.map(|policy| format!("{ACK_POLICY}{policy}").replace(' ', ":"));
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()).chain(policy)
    }

    /// Returns the user's line in ACL LIST. It is not quoted, so use [`User::config_line`] for a configuration file.
    pub fn line(&self) -> Vec<u8> {
        let mut line = [b"user ", &*self.name].concat();
        let mut add = |rule: &[u8]| {
            line.push(b' ');
            line.extend_from_slice(rule);
        };
        self.flags().for_each(|flag| add(flag.as_bytes()));
        self.passwords.iter().for_each(|hash| add(&[b"#", &hash[..]].concat()));
        add(&self.root.describe());
        self.others.iter().for_each(|other| add(&[b"(", &other.describe()[..], b")"].concat()));
        line
    }

    /// Returns whether this user may have lost access to a channel that its previous version, `before`, could subscribe to.
    pub fn may_lose_channels_of(&self, before: &User) -> bool {
        if self.selectors().any(Selector::allows_all_channels) {
            return false;
        }
        let kept = |channel| self.selectors().any(|selector| selector.channels().any(|known| known == channel));
        before.selectors().any(|old| old.allows_all_channels() || !old.channels().all(kept))
    }

    /// Returns whether the user may subscribe to a channel or pattern.
    pub fn may_subscribe(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    #[doc(hidden)]
    #[deprecated = "renamed to may_subscribe"]
    pub fn may_hear(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.may_subscribe(channel, is_pattern)
    }
}

/// Returns the SHA-256 of a password, in hex.
fn hash(password: &[u8]) -> Hash {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digest = Sha256::digest(password);
    std::array::from_fn(|at| {
        let byte = digest[at / 2];
        DIGITS[usize::from(if at % 2 == 0 { byte >> 4 } else { byte & 15 })]
    })
}

fn read_hash(text: &[u8]) -> Result<Hash, RuleError> {
    let hash: Hash = text.try_into().map_err(|_| RuleError::BadHash)?;
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if hash.iter().all(is_digit) { Ok(hash) } else { Err(RuleError::BadHash) }
}
