//! Existing Redis and Valkey configuration files, service units and renamed commands keep working.

use crate::common::client::encode;
use crate::common::{Node, eventually};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Directives added to the stock configuration files after Redis 7.0, up to Redis 8.0 and Valkey 9.1.
const NEWER_LINES: &str = "\
set-max-listpack-entries 128
set-max-listpack-value 64
locale-collate \"\"
hide-user-data-from-log yes
dual-channel-replication-enabled no
commandlog-execution-slower-than 10000
commandlog-slow-execution-max-len 128
commandlog-request-larger-than 1048576
commandlog-large-request-max-len 128
commandlog-reply-larger-than 1048576
commandlog-large-reply-max-len 128
rdb-version-check strict
";

/// Starts a node from a stock configuration without its host-specific directives. Asserts that no directive is reported as
/// ignored.
fn starts_with_stock_lines(lines: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("stock.conf");
    let host_directives = ["dir ", "logfile ", "pidfile ", "daemonize ", "supervised ", "unixsocket ", "bind "];
    let kept = lines.lines().filter(|line| !host_directives.iter().any(|directive| line.starts_with(directive)));
    fs::write(&path, kept.collect::<Vec<_>>().join("\n")).expect("a file");
    let node = Node::start_with_file(path.to_str().expect("a UTF-8 path"), &[]);
    assert_eq!(node.connect().run("SET a 1"), "+OK\r\n");
    assert!(!node.log().contains("without effect"), "{}", node.log());
}

#[test]
fn a_node_starts_with_the_newer_lines_of_stock_files() {
    starts_with_stock_lines(NEWER_LINES);
}

#[test]
fn a_node_starts_with_each_stock_file() {
    starts_with_stock_files(&[]);
}

#[test]
#[ignore = "Debian unstable changes daily: run by `scripts/test unstable`"]
fn a_node_starts_with_the_stock_files_of_debian_unstable() {
    starts_with_stock_files(&["--unstable"]);
}

fn starts_with_stock_files(options: &[&str]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/check/stock-files");
    let output = Command::new(script).args(options).output().expect("bash");
    let files = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !files.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    for file in files.lines() {
        eprintln!("{file}");
        starts_with_stock_lines(&String::from_utf8_lossy(&fs::read(file).expect("a readable file")));
    }
}

#[test]
fn renamed_commands_keep_their_behavior() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("redis.conf");
    let commands = [
        ("CONFIG GET port", "port"),
        ("SAVE", "+OK"),
        ("BGSAVE", "+Background saving started"),
        ("BGREWRITEAOF", "+Background append only file rewriting"),
        ("LASTSAVE", ":"),
        ("ROLE", "master"),
        ("REPLICAOF no one", "+OK"),
        ("SLAVEOF no one", "+OK"),
        ("FAILOVER abort", "-ERR No failover in progress."),
        ("CLUSTER info", "-ERR This instance has cluster support disabled"),
        ("ACL setuser x on", "+OK"),
        ("ACL save", "-ERR This Redis instance is not configured to use an ACL file"),
        ("DEBUG sleep 0", "+OK"),
        ("CLIENT id", ":"),
        ("SET a 1", "+OK"),
        ("XGROUP help", "XGROUP"),
    ];
    let name = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
    let mut names: Vec<String> = commands.iter().map(|(line, _)| name(line)).chain(["SHUTDOWN".to_owned()]).collect();
    names.dedup();
    let lines: Vec<String> = names.iter().map(|name| format!("rename-command {name} my-{name}\n")).collect();
    fs::write(&path, lines.concat()).expect("a file");
    let path = path.to_str().expect("a UTF-8 path");
    let mut node = Node::start_with_file(path, &["--enable-debug-command", "yes", "--save", ""]);
    let mut client = node.connect();
    for (line, expected) in commands {
        assert!(client.run(line).text().starts_with("-ERR unknown command"), "{line}");
        let reply = client.run(&format!("my-{line}")).text();
        assert!(reply.contains(expected), "my-{line}: {reply}");
    }
    let refusal = client.run("my-xgroup nosuch").text();
    assert_eq!(refusal, "-ERR unknown subcommand 'nosuch'. Try MY-XGROUP HELP.\r\n");
    client.begin("my-shutdown nosave");
    assert!(node.wait().success());
}

#[test]
fn rename_command_hides_the_old_names() {
    let names = Node::start(&[]).connect().run("COMMAND LIST").strings();
    // Rename every top-level command except QUIT.
    let names: Vec<&String> = names.iter().filter(|name| !name.contains('|') && *name != "quit").collect();
    assert!(names.len() > 200, "{names:?}");
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("redis.conf");
    let lines: Vec<String> = names.iter().map(|name| format!("rename-command {name} my-{name}\n")).collect();
    fs::write(&path, lines.concat()).expect("a file");
    let node = Node::start_with_file(path.to_str().expect("a UTF-8 path"), &[]);
    for name in names {
        // With 30 arguments, each command is invalid or harmless. Some change the connection's mode, so reconnect for each.
        let args = "x ".repeat(30);
        let reply = node.connect().run(&format!("{name} {args}")).text();
        assert!(reply.starts_with("-ERR unknown command"), "{name}: {reply}");
        let reply = node.connect().run(&format!("my-{name} {args}")).text();
        assert!(!reply.contains("unknown command") && !reply.is_empty(), "my-{name}: {reply}");
    }
}

#[test]
fn rename_command_hides_an_old_name_that_follows_the_new_one_in_a_pipeline() {
    let node = Node::start(&["--rename-command", "INCR", "count"]);
    let mut client = node.connect();
    client.send(&[encode(&["count", "n"]), encode(&["incr", "n"]), encode(&["count", "n"])].concat());
    assert_eq!(client.reply(), ":1\r\n");
    assert!(client.reply().contains("unknown command"));
    assert_eq!(client.reply(), ":2\r\n");
}

#[test]
fn rename_command_does_not_affect_aof_or_replication() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str, lines: &str| {
        let path = folder.path().join(name);
        fs::write(&path, lines).expect("a file");
        path.to_str().expect("a UTF-8 path").to_owned()
    };
    // The AOF contains the clients' commands and those that the node generates: MULTI, EXEC, DEL and PEXPIREAT.
    let renamed = "rename-command SET put\nrename-command MULTI begin\nrename-command EXEC end\nrename-command DEL \"\"\n\
                   rename-command PEXPIREAT \"\"\nrename-command LPUSH \"\"\nrename-command FLUSHALL \"\"\n";
    let renamed = file("renamed.conf", renamed);
    let mut node = Node::start_with_file(&renamed, &["--appendonly", "yes"]);
    let mut client = node.connect();
    for line in ["begin", "put a 1", "put b 2 EX 1000", "end", "put gone 1", "EXPIRE gone 0"] {
        assert!(!client.run(line).text().starts_with('-'), "{line}");
    }
    node.signal("KILL");
    node.wait();
    node.restart(&[&renamed, "--appendonly", "yes"]);
    assert_eq!(node.connect().run("DBSIZE"), ":2\r\n", "{}", node.log());

    // A replica applies its primary's commands even if they are renamed or disabled locally.
    let primary = Node::start(&["--repl-diskless-sync-delay", "0"]);
    let mut client = primary.connect();
    let replica = Node::start_with_file(&renamed, &["--replicaof", &format!("127.0.0.1 {}", primary.port())]);
    eventually("the replica is in sync", || replica.connect().run("INFO replication").contains("link_status:up"));
    for line in ["SET old 1", "FLUSHALL", "MULTI", "SET a 1", "LPUSH l 1", "EXEC", "SET last 1", "DEL a"] {
        assert!(!client.run(line).text().starts_with('-'), "{line}");
    }
    eventually("the replica catches up", || replica.connect().run("KEYS *").strings().len() == 2);
    assert_eq!(replica.connect().run("LRANGE l 0 -1").strings(), ["1"]);
}

#[test]
fn an_ignored_append_only_file_is_logged() {
    let mut node = Node::start(&["--appendonly", "yes"]);
    assert_eq!(node.connect().run("SET a 1"), "+OK\r\n");
    node.signal("KILL");
    node.wait();
    node.restart(&[]);
    eventually("the log names the newer file", || node.log().contains("It is newer than the snapshot."));
    assert_eq!(node.connect().run("SAVE"), "+OK\r\n");
    assert!(node.terminate().success());
    node.restart(&[]);
    eventually("the log names the older file", || node.log().contains("would load its stale data"));
}

#[test]
fn address_space_limit_is_logged() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("limited");
    // The node raises a soft limit without logging it. Only a hard limit is logged.
    for (limit, is_logged) in [("-Sv 200000", false), ("-v 4000000", true)] {
        fs::write(&path, format!("#!/bin/sh\nulimit {limit}\nexec \"$@\"\n")).expect("a file");
        fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("chmod succeeds");
        let node = Node::start_with_wrapper(path.to_str().expect("a UTF-8 path"), &[]);
        assert_eq!(node.connect().run("SAVE"), "+OK\r\n", "{limit}");
        assert_eq!(node.log().contains("limited to 3906 MiB"), is_logged, "{}", node.log());
    }
}

#[test]
fn check_config_validates_nodes_conf() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("nodes.conf");
    let check = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_coreslot"));
        command.args(["--check-config", "--cluster-enabled", "yes", "--dir"]).arg(folder.path());
        let output = command.output().expect("the program runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert!(check().0 && !path.exists());
    fs::write(&path, "hello\n").expect("a file");
    let (is_valid, reason) = check();
    assert!(!is_valid && reason.contains("corrupted cluster config file: line 1"), "{reason}");
}

#[test]
fn command_info_and_docs_know_renamed_commands() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("redis.conf");
    fs::write(&path, "rename-command CONFIG cfg\nrename-command SET put\n").expect("a file");
    let node = Node::start_with_file(path.to_str().expect("a UTF-8 path"), &[]);
    let mut client = node.connect();
    for (line, expected) in [
        ("COMMAND INFO cfg|get", "config|get"),
        ("COMMAND INFO config put", "*2\r\n$-1\r\n*10\r\n$3\r\nset\r\n"),
        ("COMMAND DOCS put", "summary"),
        ("COMMAND GETKEYS put a 1", "*1\r\n$1\r\na\r\n"),
        ("COMMAND GETKEYS set a 1", "-ERR Invalid command specified"),
    ] {
        let reply = client.run(line).text();
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

/// A Python script that runs a program under the seccomp filter of the Debian and Ubuntu systemd units for redis-server and
/// valkey-server. The filter kills a process that calls `sched_setaffinity`. If the script cannot resolve systemd's system call
/// groups, it blocks only `sched_setaffinity`.
const FILTERED: &str = r##"#!/usr/bin/env python3
import ctypes, os, re, shutil, struct, subprocess, sys
LOAD, EQUAL, RETURN, KILL, ALLOW, SCHED_SETAFFINITY = 32, 21, 6, 0x80000000, 0x7fff0000, 203
HEADER = "/usr/include/x86_64-linux-gnu/asm/unistd_64.h"

def allowed():
    sets, name = {}, ""
    for line in subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True).stdout.splitlines():
        if line.startswith("@"):
            sets[name := line.strip()] = []
        elif line.startswith("    ") and "#" not in line:
            sets[name].append(line.strip())
    def calls(name):
        return set().union(*map(calls, sets[name])) if name in sets else {name}
    numbers = dict(re.findall(r"__NR_(\w+) (\d+)", open(HEADER).read()))
    # Always allow execve, because this script starts the program after installing the filter.
    wanted = calls("@system-service") - calls("@privileged") - calls("@resources") | {"execve"}
    return [int(numbers[call]) for call in wanted if call in numbers]

rules = [(LOAD, 0, 0, 0)]
if shutil.which("systemd-analyze") and os.path.exists(HEADER):
    rules += [rule for number in allowed() for rule in ((EQUAL, 0, 1, number), (RETURN, 0, 0, ALLOW))] + [(RETURN, 0, 0, KILL)]
else:
    rules += [(EQUAL, 0, 1, SCHED_SETAFFINITY), (RETURN, 0, 0, KILL), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
program = ctypes.create_string_buffer(struct.pack("HxxxxxxP", len(rules), ctypes.addressof(code)))
libc = ctypes.CDLL(None)
libc.prctl.argtypes = [ctypes.c_int] + [ctypes.c_ulong] * 4
assert libc.prctl(38, 1, 0, 0, 0) == 0 and libc.prctl(22, 2, ctypes.addressof(program), 0, 0) == 0
os.execv(sys.argv[1], sys.argv[1:])
"##;

#[test]
#[cfg(target_arch = "x86_64")]
fn starts_when_cpu_pinning_is_forbidden() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("filtered");
    fs::write(&path, FILTERED).expect("a file");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("chmod succeeds");
    let node = Node::start_with_wrapper(path.to_str().expect("a UTF-8 path"), &["--data-cores", "1"]);
    assert_eq!(node.connect().run("SET a 1"), "+OK\r\n");
    assert!(node.log().contains("The cores are not pinned to CPUs"), "{}", node.log());
}

#[test]
fn aof_enabled_at_startup_is_seeded_from_snapshot() {
    let mut node = Node::start(&["--save", "3600 1"]);
    node.connect().run("SET a 1");
    assert!(node.terminate().success());
    node.restart(&["--save", "3600 1", "--appendonly", "yes"]);
    let mut client = node.connect();
    assert_eq!(client.run("GET a").strings(), ["1"]);
    eventually("the AOF rewrite completes", || {
        let info = client.run("INFO persistence");
        info.contains("aof_enabled:1") && info.contains("aof_rewrite_in_progress:0") && info.contains("aof_base_size")
    });
    client.run("SET b 2");
    node.signal("KILL");
    node.wait();
    fs::remove_file(node.folder().join("dump.rdb")).expect("the snapshot");
    node.restart(&["--save", "", "--appendonly", "yes"]);
    assert_eq!(node.connect().run("MGET a b").strings(), ["1", "2"]);
}

#[test]
fn a_node_with_63_cores_starts_as_a_service() {
    // Apply systemd's defaults for a service: 8 MiB of locked memory, and no CAP_IPC_LOCK.
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("limited");
    let drop = "setpriv --bounding-set -ipc_lock --inh-caps -ipc_lock";
    let script = format!("#!/bin/sh\nulimit -l 8192\n[ $(id -u) != 0 ] || exec {drop} \"$@\"\nexec \"$@\"\n");
    fs::write(&path, script).expect("a file");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("chmod succeeds");
    let node = Node::start_with_wrapper(path.to_str().expect("a UTF-8 path"), &["--data-cores", "63"]);
    assert_eq!(node.connect().run("SET a 1"), "+OK\r\n");
}

/// Returns a field of INFO memory.
fn memory(client: &mut crate::common::client::Client, name: &str) -> f64 {
    let info = client.run("INFO memory").text();
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("{name}: {info}"))
}

#[test]
fn fragmentation_ratios_and_peak_memory_are_plausible() {
    let node = Node::start(&["--enable-debug-command", "yes", "--data-cores", "2"]);
    let mut client = node.connect();
    let assert_low_overhead = |client: &mut _| {
        for name in ["mem_fragmentation_ratio", "allocator_frag_ratio", "allocator_rss_ratio", "rss_overhead_ratio"] {
            let ratio = memory(client, name);
            assert!((1.0..1.5).contains(&ratio), "{name}: {ratio}");
        }
    };
    assert_low_overhead(&mut client);
    assert_eq!(client.run("DEBUG POPULATE 20000 key 1000"), "+OK\r\n");
    assert_low_overhead(&mut client);
    let full = memory(&mut client, "used_memory");
    assert!(full > 2e7);
    assert_eq!(client.run("FLUSHALL"), "+OK\r\n");
    eventually("the memory is free again", || memory(&mut client, "used_memory") < 1e6);
    let peak = memory(&mut client, "used_memory_peak");
    assert!((full..full * 1.1).contains(&peak), "{peak} after {full}");
    assert!(memory(&mut client, "mem_fragmentation_ratio") < 3.0);
    // The peak is the highest total over all cores, not the sum of each core's peak.
    for key in 0..8 {
        client.run(&format!("SETRANGE {key} 15000000 x"));
        assert!(memory(&mut client, "used_memory") > 1.5e7);
        client.run("FLUSHALL");
        eventually("the memory is free again", || memory(&mut client, "used_memory") < 1e6);
    }
    assert_eq!(memory(&mut client, "used_memory_peak"), peak);
}

#[test]
fn loadmodule_accepts_only_built_in_modules() {
    let bloom = "--loadmodule /opt/RedisBloom.so ERROR_RATE 0.1 INITIAL_SIZE 400 CF_MAX_EXPANSIONS 8";
    let node =
        Node::start(&["--bf-error-rate", "0.2", "--loadmodule", "./rejson.so", "--loadmodule", "libjson.so", bloom]);
    let mut client = node.connect();
    assert!(node.log().contains("JSON, Bloom filters and search are built in"));
    client.run("BF.ADD f x");
    assert_eq!(client.run("BF.INFO f CAPACITY"), "*1\r\n:400\r\n");
    assert_eq!(client.run("CONFIG GET bf-error-rate").strings()[1], "0.2");
    for (line, error) in
        [("/rejson/redistimeseries.so", "Remove this line"), ("redisbloom.so ERROR_RATE", "Invalid module")]
    {
        let (status, log) = Node::refused(&[&format!("--loadmodule {line}")]);
        assert!(!status.success() && log.contains(error), "{log}");
    }
}

#[test]
fn acl_rules_may_name_the_commands_of_other_servers() {
    let rules = "--user u on nopass +@all -@Cuckoo -@topk +@topk -FT.SUGADD +ts.add";
    let node = Node::start(&[rules, "--rename-command FT.SUGADD x", "--gopher-enabled no"]);
    let mut client = node.connect();
    assert!(client.run("ACL LIST").contains("+@all -@cuckoo -ft.sugadd\r"));
    for typo in ["-@serach", "-json.sett", "-ft.", "-ft.a +@all"] {
        assert!(client.call(&["ACL", "SETUSER", "u", typo]).contains("Unknown command"), "{typo}");
    }
    for other in [Node::redis_6_2(&[]), Node::newer("redis-server", &[]), Node::newer("valkey-server", &[])] {
        let names = |line| other.connect().run(line).strings().into_iter();
        let categories = names("ACL CAT").map(|name| format!("@{name}"));
        for name in categories.chain(names("ACL CAT fast")).chain(names("ACL CAT slow")) {
            assert_eq!(client.run(&format!("ACL SETUSER u +{name} -{name}")), "+OK\r\n", "{name}");
        }
    }
    client.run("ACL SETUSER u +@all");
    assert!(!client.run("ACL LIST").contains("cuckoo"));
}
