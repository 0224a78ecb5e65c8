//! Debug builds only: asserts that a handler uses only the keys declared in the command table. Routing and ACL checks rely on
//! these declarations.

use super::spec::Spec;
use coreslot_base::hash::HashSet;
use std::cell::OnceCell;

/// Returns a function that panics if it is called with a key that `spec` does not declare for `args`.
pub fn assertion(spec: &Spec, args: &[&[u8]]) -> impl Fn(&[u8]) {
    // The set is built lazily, because most handlers use only the key that was hashed for routing, which needs no check.
    let keys = OnceCell::<HashSet<&[u8]>>::new();
    move |key| {
        assert!(
            keys.get_or_init(|| spec.keys_in(args).into_iter().collect()).contains(key) || spec.reaches_any_key(args),
            "'{}' uses the undeclared key \"{}\": fix its row in the command table",
            spec.full_name(),
            key.escape_ascii()
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, run};

    #[test]
    #[should_panic(expected = "'append' uses the undeclared key \"value\"")]
    fn undeclared_key_panics() {
        let mut bench = Bench::new(&[&[("append", |exec, args| {
            exec.key(args[1]);
            exec.key(args[2]);
            Ok(())
        })]]);
        run(&mut bench, "APPEND key value");
    }
}
