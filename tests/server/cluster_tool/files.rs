//! Changes of users and settings reach the nodes' files, undo no edit, and are not undone by a restart.

use super::fleet::*;
use super::tool;
use crate::common::{Node, program};
use std::fs;
use std::process::Command;

/// A main configuration file whose first line includes a file of users.
struct Files(tempfile::TempDir);

impl Files {
    fn new(main: &str, users: &str) -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        fs::write(files.path("main.conf"), main.replace("USERS", &files.path("users"))).unwrap();
        files.set_users(users);
        files
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn set_users(&self, text: &str) {
        fs::write(self.path("users"), text).unwrap();
    }

    fn start(&self, args: &[&str]) -> Node {
        Node::start_with_file(&self.path("main.conf"), args)
    }
}

fn logs_in(node: &Node, login: &str) -> bool {
    node.connect().run(&format!("AUTH {login}")) == "+OK\r\n"
}

fn change(node: &Node, command: &str, action: &str) -> String {
    tool(&format!("{command} {} {action}", plain(node)), &[]).unwrap()
}

#[test]
fn revoked_access_stays_revoked() {
    for rewrites in [false, true] {
        let users = |password: &str| format!("user gone on >old\nuser app on >{password}\nuser changed on >old\n");
        let files = Files::new("include USERS\n", &users("old"));
        let args = ["--user argument on >old"];
        let node = files.start(&args);
        _ = ["deluser gone", "deluser argument", "setuser changed resetpass >new"].map(|it| change(&node, "acl", it));
        change(&node, "config", "set hz 11");
        files.set_users(&users("new"));
        if rewrites {
            node.connect().run_all("CONFIG REWRITE");
        }
        let node = files.start(&args);
        assert!(["gone", "argument", "app", "changed"].iter().all(|name| !logs_in(&node, &format!("{name} old"))));
        assert!(logs_in(&node, "app new") && logs_in(&node, "changed new"));
        files.set_users("user changed off");
        node.connect().run_all("CONFIG REWRITE");
        let check = outcome(Command::new(program()).args([&files.path("main.conf"), "--check-config"]));
        fails(check, "'changed' was changed at runtime, and later changed in");
    }
}

#[test]
fn a_save_does_not_hide_an_edit_of_an_include() {
    for edited in ["user app on >new", "user app off", ""] {
        let files = Files::new("include USERS\n", "user app on >old");
        let node = files.start(&[]);
        files.set_users(edited);
        fails(tool(&format!("acl {} setuser app +set", plain(&node)), &[]), "both at runtime and in its include");
        assert!(node.connect().run("CONFIG REWRITE").starts_with(b"-ERR"));
        assert!(!logs_in(&files.start(&[]), "app old"));
    }
    let files = Files::new("include USERS\n", "user app on >old");
    change(&files.start(&[]), "acl", "setuser app >new");
    files.set_users("user app on >new >old");
    assert!(logs_in(&files.start(&[]), "app new"));
}

#[test]
fn saved_save_points_replace_those_of_an_include() {
    let files = Files::new("include USERS\n", "save 900 1");
    let node = files.start(&[]);
    node.connect().call(&["CONFIG", "SET", "save", "60 5"]);
    node.connect().run_all("CONFIG REWRITE ONLY save");
    let mut config = coreslot::node::config::Config::default();
    config.load_file(files.path("main.conf").as_ref(), b"").unwrap();
    assert_eq!(config.get(&[b"save"])[&b"save"[..]], b"60 5");
}

#[test]
fn only_the_change_is_saved() {
    let files = Files::new("hz 12\ninclude USERS\n", "hz 13\n");
    let node = files.start(&["--enable-debug-command yes", "--timeout 5"]);
    let main = || fs::read_to_string(files.path("main.conf")).unwrap();
    fs::write(files.path("main.conf"), main() + "databases 3\nuser pending on >word\nnewer-directive 1\n").unwrap();
    assert!(change(&node, "config", "set hz 10 timeout 6").contains("overrides timeout at its next start"));
    assert!(change(&node, "acl", "setuser ap >word").contains("created user ap"));
    assert!(!main().contains("debug") && main().contains("\ndatabases 3\nuser pending on >word\nnewer-directive 1\n"));
    fs::write(files.path("main.conf"), main().replace("newer-directive 1", "")).unwrap();
    assert_eq!(files.start(&[]).connect().run("CONFIG GET hz").strings()[1], "10");

    let files = Files::new("aclfile USERS\n", "user gone on >old\n");
    let node = files.start(&[]);
    files.set_users("user gone on >old\r\nuser pending on >word\r\n");
    _ = ["deluser gone", "setuser app on +latency -latency|reset"].map(|action| change(&node, "acl", action));
    let saved = fs::read_to_string(files.path("users")).unwrap();
    assert!(saved.starts_with("user pending on >word\nuser app on") && saved.lines().count() == 2, "{saved}");
}

#[test]
fn saved_rules_name_only_the_commands_that_the_operator_has_named() {
    let files = Files::new("aclfile USERS\n", "");
    let node = files.start(&[]);
    let rules = "+@all -@dangerous +latency -latency|reset";
    node.connect().run_all(&format!("ACL SETUSER app on -latency|doctor {rules}; ACL SAVE"));
    let listed = node.connect().run("ACL LIST").strings();
    assert!(fs::read_to_string(files.path("users")).unwrap().contains(&format!(" {rules}\n")));
    assert_eq!(files.start(&[]).connect().run("ACL LIST").strings(), listed);
}

#[test]
fn errors_do_not_repeat_the_password_of_a_url() {
    for line in ["check rediss://me:hunter2@host", "import host:1 --from=redis://:hunter2@host:1 extra"] {
        let error = tool(line, &[]).unwrap_err();
        assert!(error.contains("HOST:PORT") && !error.contains("hunter2"), "{error}");
    }
}
