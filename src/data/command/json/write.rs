//! The steps that all writes share: finding the matches, enforcing the limits, and reporting the change.

use super::{Done, NO_KEY};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::types::json::parse::Parsed;
use coreslot_storage::types::json::path::{Context, Step, Steps, is_legacy};
use coreslot_storage::types::json::select::{Address, Dialect, Selector, TooExpensive};
use coreslot_storage::types::json::{Json, MAX_DEPTH, MAX_SIZE, Node};
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The maximum size, in bytes, of a document that is considered cheap to write to the AOF in full.
const SMALL_DOCUMENT: usize = 1024;

/// The semantics and limits of a write. A write replicated from Valkey has Valkey's semantics, and most limits apply only to
/// client commands.
#[derive(Clone, Copy)]
pub struct Rules {
    dialect: Dialect,
    is_applying: bool,
    is_from_aof: bool,
    maxmemory: u64,
}

impl Rules {
    pub fn of(exec: &Exec<'_>) -> Rules {
        Rules {
            dialect: if exec.is_from_valkey() { Dialect::Valkey } else { Dialect::Redis },
            is_applying: exec.is_applying(),
            is_from_aof: exec.is_applying() && exec.effects.from_aof,
            maxmemory: exec.settings.maxmemory,
        }
    }

    pub fn is_valkey(self) -> bool {
        self.dialect == Dialect::Valkey
    }

    /// Parses the path of a write to existing values of `json`.
    #[inline]
    pub fn steps<'p>(self, json: &Json, path: &'p [u8]) -> Done<Steps<'p>> {
        self.parse(Some(json.root()), path)
    }

    /// Parses the path of a write that can add a member, whose name may end in `~`. Redis adds none through a filter.
    #[inline]
    pub fn steps_to_assign<'p>(self, json: &Json, path: &'p [u8]) -> Done<Steps<'p>> {
        let steps = self.parse(None, path)?;
        if steps.iter().any(|step| matches!(step, Step::Filter(_))) { self.steps(json, path) } else { Ok(steps) }
    }

    #[inline]
    fn parse<'p>(self, document: Option<Node<'_>>, path: &'p [u8]) -> Done<Steps<'p>> {
        if self.is_valkey() && path.starts_with(b"$") && is_legacy(path) {
            return Err(Error::new("ERR this path has another meaning in Valkey; write a dot after '$'"));
        }
        // Valkey has no `~` operator.
        let document = document.filter(|_| !self.is_valkey());
        let context = Context {
            document,
            is_replayed: self.is_applying,
            is_valkey: self.is_valkey(),
            has_no_word_operators: false,
        };
        match context.steps(path) {
            // 0.2.0 logged such writes if another condition matched. Unlike a replica, an AOF load cannot recover by resynchronizing.
            Err(_) if self.is_from_aof => {
                let steps = Context { document: None, has_no_word_operators: true, ..context }.steps(path)?;
                log::warn!(
                    "An operator in a JSON path of the AOF was read as a name. If Redis 8.10 wrote it, load its RDB file instead."
                );
                Ok(steps)
            }
            steps => Ok(steps?),
        }
    }

    /// Returns the addresses of the matches.
    pub fn select(self, json: &Json, steps: &[Step<'_>]) -> Done<SmallVec<[Address; 1]>> {
        let mut selector =
            if self.is_applying { Selector::unlimited(json.root(), self.dialect) } else { Selector::new(json.root()) };
        Ok(selector.addresses(steps)?)
    }

    /// Checks that nesting `value` inside `level` containers does not exceed the depth limit. Client commands have the same limit
    /// as in Redis, so that Redis can load the document. Commands from a primary or the AOF may use one more level.
    pub fn check_depth(self, level: usize, value: &Parsed) -> Done {
        match level + value.depth() < MAX_DEPTH + usize::from(self.is_applying) {
            true => Ok(()),
            false => Err(Error::new("ERR recursion limit exceeded: a JSON document can have at most 127 levels")),
        }
    }

    /// Checks that a document can grow by `size` bytes at each of `matches` places.
    pub fn check_growth(self, json: &Json, size: usize, matches: usize) -> Done {
        match size.saturating_mul(matches) {
            _ if self.is_applying => Ok(()),
            growth if growth > MAX_SIZE.saturating_sub(json.root().size()) => {
                Err(Error::new("ERR the JSON document would exceed 2 GiB; split it across keys"))
            }
            // With many matches, a small request can allocate a lot of memory. Reject it if the growth alone exceeds `maxmemory`.
            growth if matches > 1 && (1..growth as u64).contains(&self.maxmemory) => Err(Error::OutOfMemory),
            _ => Ok(()),
        }
    }

    /// Rejects a write that would grow the same value too many times. A path such as `$[0,0,0]` matches one value repeatedly, and
    /// each edit may copy that value, so the cost is quadratic in the number of repetitions.
    fn check_repetitions(self, addresses: &[Address], growth: usize) -> Done {
        if self.is_applying || growth == 0 {
            return Ok(());
        }
        let repetitions = addresses.len() - BTreeSet::from_iter(addresses).len();
        if repetitions.saturating_pow(2).saturating_mul(growth) > MAX_SIZE { Err(TooExpensive.into()) } else { Ok(()) }
    }
}

/// Runs `change` on the document at `key`, or returns `None` if the key is missing. `change` returns its result and whether it
/// modified the document. If `change` fails, it must leave the document unmodified.
#[inline]
pub fn edit<T>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    path: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut Json) -> Done<(T, bool)>,
) -> Done<Option<T>> {
    let result = exec.stores.of(key.slot).edit(exec.db, key, exec.now, |json| {
        let result = change(json);
        let is_changed = matches!(result, Ok((_, true)));
        (result, is_changed)
    });
    let Some((result, is_changed)) = result?.transpose()? else { return Ok(None) };
    if is_changed {
        report(exec, key, path, event);
    }
    Ok(Some(result))
}

/// Replicates a write and publishes its keyspace event.
pub fn report(exec: &mut Exec<'_>, key: &Key<'_>, path: &[u8], event: &'static str) {
    exec.changed(1);
    exec.notify(Class::MODULE, event, key);
    if exec.is_from_valkey() && exec.effects.logged {
        log_result(exec, key, path, event);
    }
}

/// Logs a write from Valkey as a JSON.SET of its result. The AOF is replayed with Redis's semantics, so the original command
/// could produce a different document. Some commands are safe to replay and are logged unchanged.
#[cold]
fn log_result(exec: &mut Exec<'_>, key: &Key<'_>, path: &[u8], event: &str) {
    let steps = Rules::of(exec).parse(None, path).expect("the path was already parsed by the write");
    let is_static = steps.iter().all(|step| matches!(step, Step::Name(_) | Step::Index(0..)));
    let store = exec.stores.of(key.slot);
    let handle = store.peek(exec.db, key, exec.now).expect("the key was just written");
    let root = store.collection::<Json>(handle).expect("the key holds a document").root();
    let (path, steps) = match event {
        "json.del" if steps.is_empty() => return,
        // Replaying this JSON.DEL changes only the order of object members, which does not justify logging a large document.
        "json.del" if is_static && root.size() > SMALL_DOCUMENT => return,
        "json.arrappend" | "json.arrpop" | "json.strappend" if is_static => return,
        _ if is_static && event != "json.del" => (path, &steps[..]),
        _ => (&b"$"[..], &[][..]),
    };
    let value = Selector::unlimited(root, Dialect::Valkey).values(steps).expect("a static path is cheap")[0].to_text();
    let persists = steps.is_empty() && store.deadline(handle).is_none();
    exec.replicate_as(&[b"JSON.SET", key.bytes, path, &value]);
    if persists {
        exec.replicate_as(&[b"PERSIST", key.bytes]);
    }
}

/// Returns the value at `address`. The caller must ensure that no earlier edit has invalidated the address.
pub fn value_at<'a>(json: &'a Json, address: &[u32]) -> Node<'a> {
    json.root().at(address).expect("edits keep the remaining addresses valid")
}

/// Returns the path of names and indexes that leads to `address`.
pub fn path_to(mut node: Node<'_>, address: &[u32]) -> Steps<'static> {
    let step = |index: &u32| {
        let member = node.member(*index as usize).expect("the address is valid");
        let is_array = std::mem::replace(&mut node, member.value).is_array();
        if is_array { Step::Index((*index).into()) } else { Step::Name(member.name().to_vec().into()) }
    };
    address.iter().map(step).collect()
}

/// Returns a sort key for the order in which Redis edits matches: descendants before their ancestors, object members by ascending
/// name, and array elements by descending index.
fn edit_order<'a>(mut node: Node<'a>, address: &[u32]) -> impl Ord + use<'a> {
    let level = |index: &u32| {
        let member = node.member(*index as usize).expect("the address is valid");
        node = member.value;
        (Reverse(member.label), *index)
    };
    Reverse(Vec::from_iter(address.iter().map(level)))
}

/// A callback that edits the value at an address. If the value has the wrong type, it changes nothing and returns `None`.
type Change<'a, T> = &'a dyn Fn(&mut Json, &[u32]) -> Done<Option<T>>;

/// A write command that applies the same edit to each match of a path, and skips matches of the wrong type.
pub struct Update<'a> {
    pub event: &'static str,
    pub key: &'a [u8],
    pub path: &'a [u8],
    /// The maximum number of bytes that the command adds to one match.
    pub growth: usize,
    /// Whether an edit moves or removes members. Descendants are then edited first, so that the other addresses stay valid.
    pub moves_members: bool,
}

/// The results of an `Update`, one per match. A result is `None` if the match was skipped, for example because of its type.
pub struct Results<T> {
    pub all: SmallVec<[Option<T>; 1]>,
    /// The index in `all` of the match that was processed last, ignoring skipped matches.
    last: Option<usize>,
    is_legacy: bool,
}

impl<'a> Update<'a> {
    /// Describes a command whose first arguments are a key and a path.
    pub fn new(event: &'static str, args: &[&'a [u8]]) -> Update<'a> {
        Update { event, key: args[1], path: super::path_at(args, 2), growth: 0, moves_members: false }
    }

    /// Runs `change` for each match. If any call fails, the document is left unchanged.
    pub fn run<T>(self, exec: &mut Exec<'_>, change: Change<'_, T>) -> Done<Results<T>> {
        let rules = Rules::of(exec);
        let results = edit(exec, &exec.key(self.key), self.path, self.event, |json| {
            let addresses = rules.select(json, &rules.steps(json, self.path)?)?;
            rules.check_growth(json, self.growth, addresses.len())?;
            let (all, last) = if let [only] = &addresses[..] {
                let result = change(json, only)?;
                let last = result.as_ref().map(|_| 0);
                (SmallVec::from_buf([result]), last)
            } else {
                rules.check_repetitions(&addresses, self.growth)?;
                let mut order = Vec::from_iter(0..addresses.len());
                if self.moves_members {
                    order.sort_by_cached_key(|index| edit_order(json.root(), &addresses[*index]));
                }
                let (mut copy, mut all) =
                    (json.clone(), SmallVec::<[Option<T>; 1]>::from_iter(order.iter().map(|_| None)));
                for &index in &order {
                    all[index] = change(&mut copy, &addresses[index])?;
                }
                *json = copy;
                let last = order.into_iter().rfind(|index| all[*index].is_some());
                (all, last)
            };
            Ok((Results { all, last, is_legacy: is_legacy(self.path) }, last.is_some()))
        })?;
        results.ok_or_else(|| Error::new(NO_KEY))
    }
}

impl<T> Results<T> {
    /// Replies with an array of all results. For a legacy path, replies with only the last result, or returns the error
    /// `no_match` if there is no result.
    pub fn reply(&self, reply: &mut Reply<'_>, no_match: &'static str, write: impl Fn(&mut Reply<'_>, &T)) -> Done {
        let shown = match self.last {
            Some(last) if self.is_legacy => &self.all[last..=last],
            None if self.is_legacy => return Err(Error::new(no_match)),
            _ => {
                reply.array(self.all.len());
                &self.all
            }
        };
        for result in shown {
            match result {
                Some(result) => write(reply, result),
                None => reply.null(),
            }
        }
        Ok(())
    }
}

pub fn write_length(reply: &mut Reply<'_>, length: &usize) {
    reply.int(*length as i64);
}
