//! Debug builds only: asserts that a handler uses no key other than those its command was routed and authorised for.

use super::command::spec::Spec;
use hashbrown::HashSet;
use std::cell::OnceCell;

/// The keys of the running command, according to the command table.
pub struct DeclaredKeys<'a> {
    spec: &'static Spec,
    args: &'a [&'a [u8]],
    /// Computed on first use: most handlers use only the key that routing has hashed.
    keys: OnceCell<HashSet<Box<[u8]>>>,
}

impl<'a> DeclaredKeys<'a> {
    /// Describes one call of a command.
    pub fn new(spec: &'static Spec, args: &'a [&'a [u8]]) -> DeclaredKeys<'a> {
        DeclaredKeys { spec, args, keys: OnceCell::new() }
    }

    /// Panics if the command may not use `key`.
    pub fn assert_contains(&self, key: &[u8]) {
        let keys = self.keys.get_or_init(|| self.spec.keys_in(self.args).into_iter().map(Box::from).collect());
        assert!(
            keys.contains(key) || self.spec.reaches_any_key(self.args),
            "'{}' uses the undeclared key \"{}\": fix its row in the command table",
            self.spec.full_name(),
            key.escape_ascii()
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::data::command::testing::{Bench, run};

    #[test]
    #[should_panic(expected = "'append' uses the undeclared key \"value\"")]
    fn a_handler_that_uses_another_argument_as_a_key_fails() {
        let mut bench = Bench::new(&[&[("append", |exec, args| {
            exec.key(args[1]);
            exec.key(args[2]);
            Ok(())
        })]]);
        run(&mut bench, "APPEND key value");
    }
}
