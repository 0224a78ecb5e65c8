//! Every reader of a text file accepts the line endings and byte-order marks that editors produce.

use crate::common::Node;
use std::fs::{self, File};
use std::process::Command;

const VARIANTS: [fn(&str) -> String; 5] = [
    |text| text.replace('\n', "\r"),
    |text| text.replacen('\n', "\r", 1),
    |text| text.replace('\n', "\r\r\n"),
    |text| format!("\u{feff}{}", text.replace('\n', "\r\n")),
    |text| format!("{text}\n \n"),
];

fn coreslot() -> Command {
    Command::new(std::env::var("CORESLOT").unwrap_or_else(|_| env!("CARGO_BIN_EXE_coreslot").into()))
}

#[test]
fn configuration_and_includes_survive_loading_and_rewriting() {
    for variant in VARIANTS {
        let dir = tempfile::Builder::new().prefix("not-a-[glob]").tempdir().unwrap();
        let path = dir.path().join("redis.conf");
        let text = format!("rename-command FLUSHALL ''\n# it's\ndir {:?}\ninclude more.conf\n", dir.path());
        fs::write(&path, variant(&text)).unwrap();
        fs::write(dir.path().join("more.conf"), variant("# it's secret\nrequirepass 'a\rb'\n")).unwrap();
        for _ in 0..2 {
            let node = Node::start_with_file(path.to_str().unwrap(), &[]);
            let mut client = node.connect();
            assert!(client.run("PING").starts_with(b"-NOAUTH"));
            assert_eq!(client.call(&["AUTH", "a\rb"]), "+OK\r\n");
            assert!(client.run("FLUSHALL").contains("unknown command"));
            assert_eq!(client.run("CONFIG REWRITE"), "+OK\r\n");
        }
    }
}

#[test]
fn standard_input_is_read_like_a_file() {
    for variant in VARIANTS {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, variant("# comment\nport wrong\n")).unwrap();
        let output = coreslot().args(["--check-config", "-"]).stdin(File::open(&file).unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("at line 2\n>>> 'port wrong'"), "{output:?}");
    }
}

#[test]
fn acl_file_variants_define_the_same_users() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = Node::start(&["--aclfile", file.path().to_str().unwrap()]);
    for variant in VARIANTS {
        fs::write(&file, variant("# comment\nuser a on ~it's\nuser b on ~it's\n")).unwrap();
        assert_eq!(node.connect().run("ACL LOAD"), "+OK\r\n");
        assert_eq!(node.connect().run("ACL USERS").strings(), ["a", "b", "default"]);
    }
}

#[test]
fn server_and_tools_accept_the_same_nodes_conf_and_manifest() {
    let args = ["--cluster-enabled", "yes", "--appendonly", "yes"];
    let mut node = Node::start_cluster(&args[2..]);
    assert_eq!(node.connect().run("SET key value"), "+OK\r\n");
    let id = node.id();
    assert!(node.terminate().success());
    let files = [("nodes.conf", ""), ("appendonlydir/appendonly.aof.manifest", "# comment\n")].map(|(name, head)| {
        let path = node.folder().join(name);
        (head.to_owned() + &fs::read_to_string(&path).unwrap(), path)
    });
    for variant in VARIANTS {
        files.iter().for_each(|(text, path)| fs::write(path, variant(text)).unwrap());
        for tool in [&["check", "."][..], &["--check-config", "--cluster-enabled", "yes"]] {
            let output = coreslot().args(tool).current_dir(node.folder()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        node.restart(&args);
        assert_eq!((node.id(), node.connect().run("DBSIZE").int()), (id.clone(), 1));
        assert!(node.terminate().success());
    }
}
