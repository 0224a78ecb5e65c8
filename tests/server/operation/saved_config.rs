//! After a saved change, a restart gives the running configuration.
//!
//! Random histories mix includes, patterns, arguments, edits, runtime changes, saves and restarts. Around each save, a second
//! node is started from the same files, and compared with the running one. `PROPTEST_CASES` sets the number of histories.

use crate::common::Node;
use crate::common::client::Client;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

const ADMIN: &str = "user admin on >admin ~* +@all";
const PUBSUB: &str = "acl-pubsub-default";
const DEFAULT: &str = "user:default";
const ITEMS: [&str; 8] =
    ["timeout", "masterauth", "requirepass", PUBSUB, "client-output-buffer-limit", "user:a", "user:b", DEFAULT];
/// The main file includes the first by name, and the next two by a pattern. An argument includes the last.
const INCLUDES: [&str; 4] = ["plain.conf", "conf.d/1.conf", "conf.d/2.conf", "late.conf"];

/// A parameter, or a user as `user:NAME`.
type Item = &'static str;
/// An item and one of its three values.
type Line = (Item, usize);
type State = BTreeMap<Item, String>;

fn value((item, choice): Line) -> &'static str {
    (match item {
        "timeout" => ["0", "500", "600"],
        PUBSUB => ["resetchannels", "allchannels", "resetchannels"],
        "client-output-buffer-limit" => ["normal 0 0 0", "normal 9mb 0 0", "pubsub 8mb 0 0"],
        "masterauth" | "requirepass" => ["", "one", "two"],
        _ => ["off", "on >one ~* +@all", "on >two resetkeys ~a* +get"],
    })[choice]
}

fn is_user(item: Item) -> bool {
    item.starts_with("user:")
}

fn text(lines: &[Line]) -> String {
    let line = |(item, choice)| match value((item, choice)) {
        rules if is_user(item) => format!("{} {rules}\n", item.replace(':', " ")),
        value => format!("{item} \"{value}\"\n"),
    };
    BTreeMap::from_iter(lines.iter().copied()).into_iter().map(line).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Write(&'static str, Vec<Line>),
    Remove(&'static str),
    EditMain(Line),
    Change(Line),
    Delete(Item),
    /// Saves everything, or only some items.
    Save(Option<Vec<Item>>),
    Restart,
}

#[derive(Clone, Debug)]
struct Setup {
    main: Vec<Line>,
    includes: [Vec<Line>; 4],
    arguments: Vec<Line>,
    includes_come_first: bool,
    has_acl_file: bool,
}

fn line() -> impl Strategy<Value = Line> {
    (select(&ITEMS[..]), 0..3_usize)
}

fn setup() -> impl Strategy<Value = Setup> {
    let includes = [vec(line(), 0..4), vec(line(), 0..4), vec(line(), 0..2), vec(line(), 0..2)];
    (vec(line(), 0..3), includes, vec(line(), 0..2), any::<bool>(), prop::bool::weighted(0.2)).prop_map(
        |(main, includes, arguments, includes_come_first, has_acl_file)| Setup {
            main,
            includes,
            arguments,
            includes_come_first,
            has_acl_file,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (select(&INCLUDES[..]), vec(line(), 0..4)).prop_map(|(file, lines)| Step::Write(file, lines)),
        1 => select(&INCLUDES[..3]).prop_map(Step::Remove),
        1 => line().prop_map(Step::EditMain),
        8 => line().prop_map(Step::Change),
        2 => select(&ITEMS[5..7]).prop_map(Step::Delete),
        3 => Just(Step::Save(None)),
        2 => subsequence(&ITEMS[..], 1..4).prop_map(|items| Step::Save(Some(items))),
        1 => Just(Step::Restart),
    ]
}

struct Files {
    folder: tempfile::TempDir,
    setup: Setup,
    /// The items that the main file may name. A line for any other would hide the edits of an include.
    owned: BTreeSet<Item>,
    late: Vec<Line>,
}

impl Files {
    fn new(setup: Setup) -> Files {
        let owned = setup.main.iter().chain(&setup.arguments).map(|(item, _)| *item).collect();
        let mut files = Files { folder: tempfile::tempdir().unwrap(), setup: setup.clone(), owned, late: Vec::new() };
        fs::create_dir(files.path("conf.d")).unwrap();
        let includes = format!("include {0}/plain.conf\ninclude {0}/conf.d/*.conf\n", files.folder.path().display());
        let own = files.config_text(&setup.main);
        let main = if setup.includes_come_first { includes + &own } else { own + &includes };
        let users = match setup.has_acl_file {
            true => format!("aclfile {}", files.path("users.acl").display()),
            false => ADMIN.into(),
        };
        fs::write(files.path("main.conf"), format!("dir {}\n{users}\n{main}", files.path("").display())).unwrap();
        for (name, lines) in INCLUDES.iter().zip(&setup.includes).rev() {
            files.write(name, lines);
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn is_in_acl_file(&self, item: Item) -> bool {
        self.setup.has_acl_file && is_user(item)
    }

    fn config_text(&self, lines: &[Line]) -> String {
        text(&Vec::from_iter(lines.iter().copied().filter(|(item, _)| !self.is_in_acl_file(item))))
    }

    fn write(&mut self, name: &str, lines: &[Line]) {
        fs::write(self.path(name), self.config_text(lines)).unwrap();
        let users = Vec::from_iter(lines.iter().copied().filter(|(item, _)| is_user(item)));
        fs::write(self.path("users.acl"), format!("{ADMIN}\n{}", text(&users))).unwrap();
        if name == "late.conf" {
            self.late = lines.to_vec();
        }
    }

    fn restore_include(&self) {
        fs::write(self.path(INCLUDES[0]), "").unwrap();
    }

    fn is_overridden(&self, item: Item) -> bool {
        !is_user(item) && self.setup.arguments.iter().chain(&self.late).any(|(own, _)| *own == item)
    }

    /// Starts a node and logs in, unless the files are rejected.
    fn start(&self) -> Option<(Node, Client)> {
        let main = self.path("main.conf").display().to_string();
        let lines =
            format!("include {}\n{}", self.path("late.conf").display(), self.config_text(&self.setup.arguments));
        let arguments =
            Vec::from_iter(lines.lines().chain(["data-cores 1", "pin-cores no"]).map(|it| format!("--{it}")));
        let mut check = std::process::Command::new(crate::common::program());
        if !check.arg(&main).args(&arguments).arg("--check-config").output().unwrap().status.success() {
            return None;
        }
        let node = Node::start_with_file(&main, &Vec::from_iter(arguments.iter().map(String::as_str)));
        let mut client = node.connect();
        client.run_all("AUTH admin admin");
        Some((node, client))
    }

    fn after_restart(&self) -> Option<State> {
        self.start().map(|(_node, mut client)| state(&mut client))
    }
}

fn state(client: &mut Client) -> State {
    let users = client.run("ACL LIST").strings();
    let read = |item: Item| match item.strip_prefix("user:") {
        Some(name) => {
            let line = users.iter().find(|line| line.starts_with(&format!("user {name} ")));
            let words = line.into_iter().flat_map(|line| line.split(' ')).filter(|word| *word != "sanitize-payload");
            (item, Vec::from_iter(BTreeSet::from_iter(words)).join(" "))
        }
        None => (item, client.run(&format!("CONFIG GET {item}")).strings().remove(1)),
    };
    ITEMS.into_iter().map(read).collect()
}

struct History {
    files: Files,
    _node: Node,
    client: Client,
    unsaved: BTreeSet<Item>,
    has_edits: bool,
}

impl History {
    fn apply(&mut self, step: Step) {
        self.has_edits |= matches!(step, Step::Write(..) | Step::Remove(_) | Step::EditMain(_));
        match step {
            Step::Write(name, lines) => self.files.write(name, &lines),
            Step::Remove(name) => _ = fs::remove_file(self.files.path(name)),
            Step::EditMain(line) => {
                let main = self.files.read("main.conf") + &self.files.config_text(&[line]);
                fs::write(self.files.path("main.conf"), main).unwrap();
                self.files.owned.insert(line.0);
            }
            Step::Change(line @ (item, _)) => {
                let reply = match item.strip_prefix("user:") {
                    Some(name) => self.client.run(&format!("ACL SETUSER {name} {}", value(line))),
                    None => self.client.call(&["CONFIG", "SET", item, value(line)]),
                };
                assert_eq!(reply, "+OK\r\n");
                self.unsaved.insert(item);
            }
            Step::Delete(item) => {
                self.client.run_all(&item.replace("user:", "ACL DELUSER "));
                self.unsaved.insert(item);
            }
            Step::Save(only) => {
                let items = only.clone().unwrap_or(ITEMS.into());
                let (users, rest): (Vec<Item>, Vec<Item>) = items.iter().partition(|it| self.files.is_in_acl_file(it));
                for (command, items) in [("ACL SAVE", users), ("CONFIG REWRITE", rest)] {
                    if !items.is_empty() {
                        self.save(command, &items, only.is_some());
                    }
                }
            }
            Step::Restart => {
                if let Some(started) = self.files.start() {
                    (self._node, self.client) = started;
                    self.unsaved.clear();
                    self.has_edits = false;
                }
            }
        }
    }

    fn save(&mut self, command: &str, items: &[Item], is_only: bool) {
        let contents = |files: &Files| ["main.conf", "users.acl"].map(|name| files.read(name));
        let (running, before, old) = (state(&mut self.client), self.files.after_restart(), contents(&self.files));
        let names = if command == "ACL SAVE" { items.join(" ").replace("user:", "") } else { items.join(" ") };
        let reply = self.client.run(&if is_only { format!("{command} ONLY {names}") } else { command.into() });
        if reply.starts_with(b"-") {
            assert_eq!(contents(&self.files), old, "a failed save changed a file");
            let has_diverged = self.has_edits && reply.contains("both at runtime and in its include");
            let is_broken = before.is_none() && command != "ACL SAVE";
            assert!(is_broken || has_diverged, "the save failed without a reason: {reply:?}");
            return;
        }
        if command == "ACL SAVE" && before.is_none() {
            // Only a missing include stops a node that has an ACL file.
            self.files.restore_include();
        }
        let after = self.files.after_restart().expect("the node starts after a save");
        let saved = Vec::from_iter(items.iter().copied().filter(|item| is_only || self.unsaved.contains(item)));
        let main = self.files.read("main.conf");
        for item in ITEMS {
            let is_required = saved.contains(&item) && !self.files.is_overridden(item);
            let context = format!("{item} after {command}, from {before:?}:\n{main}");
            if is_required || before.as_ref().is_some_and(|before| before[item] == running[item]) {
                // An ACL file takes the default for channels from the settings, but does not save those, nor they it.
                let follows_setting = self.files.is_in_acl_file(item) && command != "ACL SAVE";
                // Limits add up, so a copy of an argument can change the classes that the argument omits.
                if !follows_setting && !self.files.is_overridden(item) {
                    assert_eq!(after[item], running[item], "{context}");
                }
            } else if let Some(before) = before.as_ref().filter(|_| !is_user(item) && !self.files.is_overridden(item)) {
                assert!(after[item] == running[item] || after[item] == before[item], "{context}");
            }
        }
        self.unsaved.retain(|item| !items.contains(item));
        self.files.owned.extend(saved);
        self.check_copies(&main);
    }

    fn check_copies(&self, main: &str) {
        let owned = &self.files.owned;
        for item in ITEMS.into_iter().filter(|item| !owned.contains(item)) {
            // Users are pinned if a saved setting would change them.
            let is_pinned =
                (is_user(item) && owned.contains(PUBSUB)) || (item == DEFAULT && owned.contains("requirepass"));
            let start = format!("\n{} ", item.replace(':', " "));
            assert!(is_pinned || !main.contains(&start), "{item} was copied from an include:\n{main}");
        }
    }
}

fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(24, |cases| cases.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: cases(),
        max_shrink_iters: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_restart_gives_what_was_saved(setup in setup(), steps in vec(step(), 1..14)) {
        let files = Files::new(setup);
        let (node, client) = files.start().expect("the first files are valid");
        let mut history = History { files, _node: node, client, unsaved: BTreeSet::new(), has_edits: false };
        for step in steps.into_iter().chain([Step::Save(None)]) {
            history.apply(step);
        }
    }
}
