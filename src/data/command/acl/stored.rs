//! Serializes users for redis.conf and the ACL file, so that loading gives exactly the same permissions.
//!
//! Loading parses a line in two steps. First, the line is split into arguments: redis.conf supports quoting, while an ACL file
//! is only split at spaces. Then, in both formats, the text inside a selector's parentheses is split into rules and unquoted.

use super::selector::{Selector, has_blanks};
use super::user::User;
use coreslot_resp::quote::{quote, quote_if_needed};

impl User {
    /// Returns the `user` line for redis.conf.
    pub fn config_line(&self) -> Vec<u8> {
        self.arguments().iter().map(|argument| quote_if_needed(argument)).collect::<Vec<_>>().join(&b' ')
    }

    /// Returns the user's line for an ACL file.
    ///
    /// # Errors
    /// If a rule outside a selector contains whitespace, which an ACL file cannot represent. The error is that rule.
    pub fn acl_file_line(&self) -> Result<Vec<u8>, Vec<u8>> {
        let arguments = self.arguments();
        match arguments.iter().find(|argument| has_blanks(argument)) {
            Some(rule) => Err(rule.clone()),
            None => Ok(arguments.join(&b' ')),
        }
    }

    fn arguments(&self) -> Vec<Vec<u8>> {
        let mut arguments = vec![b"user".to_vec(), self.name.to_vec()];
        arguments.extend(self.flags().map(String::into_bytes));
        arguments.extend(self.passwords().map(|hash| [b"#", hash].concat()));
        arguments.extend(rules(self.root()));
        for selector in self.others() {
            let inner = rules(selector).into_iter().map(quote_in_selector).collect::<Vec<_>>().join(&b' ');
            arguments.extend(split(&[b"(", &inner[..], b")"].concat()));
        }
        arguments
    }
}

fn rules(selector: &Selector) -> Vec<Vec<u8>> {
    let mut rules = split(&selector.key_rules());
    if !selector.allows_all_keys() {
        // Write `~*` as `%RW~*`, because `~*` would be read as `allkeys`, after which further patterns are an error.
        rules.iter_mut().filter(|rule| *rule == b"~*").for_each(|rule| *rule = b"%RW~*".to_vec());
    }
    rules.extend((!selector.allows_all_channels()).then(|| b"resetchannels".to_vec()));
    rules.extend(split(&selector.channel_rules()));
    rules.extend(selector.databases.rule());
    // Add the `+command|argument` rules separately: their arguments may contain spaces, so they must not go through `split`.
    let (commands, first_args) = selector.commands.split_first_args();
    rules.extend(commands.applied_rules());
    rules.extend(first_args);
    rules
}

/// Quotes a rule if the parser would otherwise strip its quote characters, split it at whitespace, or take its final `)` for the
/// end of the selector. The result contains no space.
fn quote_in_selector(rule: Vec<u8>) -> Vec<u8> {
    if has_blanks(&rule) || rule.ends_with(b")") || rule.iter().any(|byte| matches!(byte, b'"' | b'\'')) {
        return quote(&rule).split(|byte| *byte == b' ').collect::<Vec<_>>().join(&b"\\x20"[..]);
    }
    rule
}

fn split(text: &[u8]) -> Vec<Vec<u8>> {
    text.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()).map(<[u8]>::to_vec).collect()
}
