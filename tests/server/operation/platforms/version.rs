//! The version and commit of a build.

#[path = "../../../../scripts/build_commit.rs"]
mod build_commit;

use crate::common::client::Client;
use crate::common::{Node, Ports, eventually, program};
use build_commit::{find, git};
use std::fs;
use std::path::Path;

#[test]
fn every_interface_reports_the_same_build() {
    let ports = Ports::reserve();
    let node = Node::start(&["--http-port", &ports.base().to_string()]);
    let info = node.connect().run("INFO server").text();
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap();
    let [version, commit, sha, dirty] =
        ["coreslot_version", "coreslot_commit", "redis_git_sha1", "redis_git_dirty"].map(field);
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    assert_eq!(commit == "unknown", env!("CORESLOT_BUILD_COMMIT").is_empty());
    assert_eq!(commit.replace("unknown", "00000000"), format!("{sha}{}", if dirty == "1" { "-dirty" } else { "" }));
    assert!(u64::from_str_radix(field("redis_build_id"), 16).is_ok());

    let printed = std::process::Command::new(program()).arg("--version").output().unwrap().stdout;
    let expected = format!("Redis server v=7.0.15 sha={sha}:{dirty} malloc=slots bits=64 build=coreslot-{version}\n");
    assert_eq!(String::from_utf8_lossy(&printed), expected);
    eventually("the version is logged", || {
        node.log().lines().any(|line| line.contains(version) && line.contains(commit))
    });
    let mut http = Client::connect(ports.base());
    http.send(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(http.read_to_end().contains(&format!(r#"coreslot_build_info{{version="{version}",commit="{commit}"}} 1"#)));
}

/// Commits everything. Returns the abbreviated hash.
fn commit(root: &Path) -> String {
    let line = "-c user.name=test -c user.email=test@localhost commit --no-gpg-sign --allow-empty -m test";
    git(root, &["add", "."]).and_then(|_| git(root, &Vec::from_iter(line.split(' ')))).unwrap();
    git(root, &["rev-parse", "HEAD"]).unwrap()[..8].to_owned()
}

#[test]
fn commit_ignores_enclosing_repository() {
    let directory = tempfile::tempdir().unwrap();
    let [main, nested, linked] = ["main", "main/nested", "linked"].map(|name| directory.path().join(name));
    for root in [&main, &nested] {
        fs::create_dir(root).unwrap();
        fs::write(root.join("Cargo.toml"), "").unwrap();
    }
    assert_eq!(find(&main), None);
    git(&main, &["init"]).unwrap();
    assert_eq!(find(&main), None);
    let first = commit(&main);
    assert_eq!((&find(&main).unwrap().0, find(&nested)), (&first, None));

    git(&main, &["worktree", "add", "../linked"]).unwrap();
    let second = commit(&linked);
    assert_eq!(find(&linked).unwrap().0, second);
    fs::write(main.join("Cargo.toml"), "changed").unwrap();
    assert_eq!(find(&main).unwrap().0, first + "-dirty");
}
