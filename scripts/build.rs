//! Passes the commit to the root crate. Runs again after every commit or source change.

mod build_commit;

fn main() {
    println!("cargo:rerun-if-env-changed=CORESLOT_COMMIT");
    let commit = match std::env::var("CORESLOT_COMMIT").unwrap_or_default() {
        given if given.is_empty() => {
            let (commit, inputs) = build_commit::find(".".as_ref()).unwrap_or_default();
            inputs.iter().for_each(|path| println!("cargo:rerun-if-changed={}", path.display()));
            commit
        }
        given => build_commit::abbreviate(&given).expect("set CORESLOT_COMMIT to the output of `git rev-parse HEAD`"),
    };
    println!("cargo:rustc-env=CORESLOT_BUILD_COMMIT={commit}");
}
