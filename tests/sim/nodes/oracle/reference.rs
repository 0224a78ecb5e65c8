//! A single store that replays a log. It shares the command handlers and the RDB parser with a node, but no routing, ordering,
//! expiry or snapshot code.

use super::definitions;
use super::state::{Entry, Name, State, for_each_key};
use bumpalo::Bump;
use coreslot::base::ids::Db;
use coreslot::contract::settings::Settings;
use coreslot::data::exec::{Effects, Exec, Handler};
use coreslot::data::key::KeyHasher;
use coreslot::data::load::{Facts, Loader, Plan};
use coreslot::data::plane::registry::Registry;
use coreslot::data::plane::request::Run;
use coreslot::data::rdb::{dump, write::Style};
use coreslot::data::store::{Store, StoreOptions, Stores};
use coreslot::resp::{Proto, Reply, frame};
use coreslot::slot::owner::OwnerMap;
use std::sync::LazyLock;

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);
static SETTINGS: LazyLock<Settings> = LazyLock::new(Settings::default);

/// One command of a log.
pub struct Logged<'a> {
    pub bytes: &'a [u8],
    pub args: Vec<&'a [u8]>,
    /// The number of bytes that follow it.
    pub rest: usize,
}

impl Logged<'_> {
    pub fn is(&self, name: &str) -> bool {
        self.args[0].eq_ignore_ascii_case(name.as_bytes())
    }

    pub fn db(&self, position: usize) -> Db {
        Db(String::from_utf8_lossy(self.args[position]).parse().expect("a database number"))
    }
}

impl std::fmt::Display for Logged<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.200}", self.args.join(&b' ').escape_ascii().to_string())
    }
}

/// Returns the complete commands at the start of a log. Skips the annotations of an AOF.
pub fn parse(mut log: &[u8]) -> impl Iterator<Item = Logged<'_>> {
    std::iter::from_fn(move || {
        while log.starts_with(b"#") {
            log = &log[log.iter().position(|byte| *byte == b'\n')? + 1..];
        }
        let length = frame::Framer::default().length(log).ok().filter(|_| matches!(log, [] | [b'*', ..]));
        let length = length.unwrap_or_else(|| panic!("a log is damaged at {:.80}", log.escape_ascii().to_string()))?;
        let bytes = log.split_off(..length)?;
        let args = frame::elements(bytes).map(|arg| frame::content(arg).expect("a bulk string")).collect();
        Some(Logged { bytes, args, rest: log.len() })
    })
}

pub struct Reference {
    stores: Stores,
    catalogue: Vec<Vec<u8>>,
    state: State,
}

impl Default for Reference {
    fn default() -> Reference {
        Reference::new(Store::new(StoreOptions::default()), Vec::new())
    }
}

impl Reference {
    fn new(store: Store, catalogue: Vec<Vec<u8>>) -> Reference {
        let mut stores = Stores::single(store);
        Reference { state: State::read(&mut stores, &catalogue), stores, catalogue }
    }

    /// Copies a node's data. `state` is its summary.
    pub fn copy(stores: &mut Stores, catalogue: &[&[u8]], state: State) -> Reference {
        let catalogue = catalogue.iter().map(|entry| entry.to_vec()).collect();
        let mut copy = Reference { catalogue, state, ..Reference::default() };
        for_each_key(stores, |store, db, handle| {
            let payload = dump::dump(store.value(handle), Style { compressed: false, ..Style::of(&SETTINGS) });
            let deadline = store.deadline(handle).unwrap_or(0).to_string();
            let args = vec![b"RESTORE", store.key_of(handle), deadline.as_bytes(), &payload, b"ABSTTL"];
            let changes = copy.apply(db, &Logged { bytes: &[], args, rest: 0 });
            assert!(changes.is_empty(), "DUMP and RESTORE change {changes:?}");
        });
        copy
    }

    pub fn load(rdb: &[u8]) -> Result<(Reference, Facts), String> {
        let (owners, hasher) = (OwnerMap::even(1), KeyHasher::new(0));
        let plan = Plan { cores: 1, owners, hasher, seed: 0, now: 1, keep_expired: true, replace: false };
        let mut loader = Loader::new(plan, &SETTINGS);
        let mut loaded = loader.push(rdb).and_then(|_| loader.finish()).map_err(|error| error.to_string())?;
        Ok((Reference::new(loaded.stores.remove(0), definitions::of_records(&loaded.functions)), loaded.facts))
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Replaces the summary by one that also has expired keys, whose deletion is yet to be logged.
    pub fn add_expired(&mut self, state: State) {
        self.state = state;
    }

    /// Executes a command. Returns what it has changed, with the new entry, or the old one after a deletion.
    pub fn apply(&mut self, db: Db, logged: &Logged<'_>) -> Vec<(Name, Entry)> {
        let args = logged.args.as_slice();
        let command = REGISTRY.find_logged(args).unwrap_or_else(|| panic!("an unknown command is logged: {logged}"));
        let Run::Keyed(handler) = command.run else { return self.apply_to_node(db, command.spec.full_name(), logged) };
        self.run(handler, db, logged);
        let (store, mut changes) = (self.stores.home_mut(), Vec::new());
        let crosses_databases = logged.is("move") || logged.is("copy");
        for db in Db::all(store.databases()).filter(|other| *other == db || crosses_databases) {
            for key in command.spec.key_indexes(args).into_iter().map(|position| args[position]) {
                let new = store.peek(db, &KeyHasher::new(0).key(key), 0).map(|handle| Entry::of_key(store, handle));
                let name = Name::key(db, key);
                let old = self.state.set(&name, new);
                changes.extend(new.or(old).filter(|_| new != old).map(|entry| (name, entry)));
            }
        }
        changes
    }

    fn run(&mut self, handler: Handler, db: Db, logged: &Logged<'_>) {
        let (mut reply, mut effects, scratch) = (Vec::new(), Effects::default(), Bump::new());
        let mut exec = Exec {
            stores: &mut self.stores,
            db,
            now: 0,
            reply: Reply::new(&mut reply, Proto::Resp2),
            settings: &SETTINGS,
            hasher: KeyHasher::new(0),
            effects: &mut effects,
            scratch: &scratch,
            may_block: false,
            woken: None,
            routed: None,
            #[cfg(debug_assertions)]
            assert_declared: &|_| {},
        };
        handler(&mut exec, &logged.args).unwrap_or_else(|error| panic!("cannot replay {logged}: {error}"));
    }

    fn apply_to_node(&mut self, db: Db, name: &str, logged: &Logged<'_>) -> Vec<(Name, Entry)> {
        let (store, last) = (self.stores.home_mut(), logged.args[logged.args.len() - 1]);
        let mut added = Vec::new();
        match name {
            "multi" | "exec" | "publish" | "spublish" => return Vec::new(),
            "flushall" | "flushdb" => {
                let db = (name == "flushdb").then_some(db);
                store.flush(db);
                self.catalogue.retain(|entry| !definitions::is_definition(entry) || db.is_some_and(|db| db != Db(0)));
            }
            "swapdb" => store.swap(logged.db(1), logged.db(2), 0),
            "function|load" => added.push(last.to_vec()),
            "function|flush" => self.catalogue.retain(|entry| definitions::is_definition(entry)),
            "function|delete" => self
                .catalogue
                .retain(|code| Name::in_catalogue(code) != Name::Library(String::from_utf8_lossy(last).into())),
            "function|restore" => {
                self.catalogue
                    .retain(|entry| definitions::is_definition(entry) || !last.eq_ignore_ascii_case(b"flush"));
                added = dump::restore_libraries(logged.args[2]).expect("a valid payload");
            }
            _ if name.starts_with("ft.") => definitions::apply(&mut self.catalogue, name, &logged.args)
                .unwrap_or_else(|error| panic!("cannot replay {logged}: {error}")),
            _ => panic!("the reference cannot replay {logged}: add it here"),
        }
        self.catalogue.retain(|old| added.iter().all(|new| Name::in_catalogue(old) != Name::in_catalogue(new)));
        self.catalogue.extend(added);
        let old = self.state.clone();
        if name.starts_with("ft.") {
            self.state.set_catalogue(&self.catalogue);
        } else {
            self.state = State::read(&mut self.stores, &self.catalogue);
        }
        let change = |name: &Name| Some((name.clone(), self.state.get(name).or(old.get(name))?));
        self.state.differences(&old, |_| true).into_iter().filter_map(change).collect()
    }
}
