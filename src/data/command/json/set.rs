//! JSON.SET, JSON.MSET and JSON.MERGE.

use super::write::{Rules, edit, path_to, report, value_at};
use super::{Done, parse_value};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;
use coreslot_storage::types::json::parse::{Parsed, Precision};
use coreslot_storage::types::json::path::{Step, is_root};
use coreslot_storage::types::json::select::{Dialect, Selector};
use coreslot_storage::types::json::{Edit, Json, Member, Node};
use coreslot_storage::types::value::Object;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    /// NX: set the value only if the path matches nothing.
    Create,
    /// XX: only replace existing values.
    Replace,
    Merge,
}

/// `JSON.SET key path value [NX | XX] [FPHA precision]`
pub fn set(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    set_one(exec, args, "json.set", Mode::Set)
}

/// `JSON.MERGE key path patch`
pub fn merge(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    set_one(exec, args, "json.merge", Mode::Merge)
}

fn parse_options(options: &[&[u8]], command: &'static str, mut mode: Mode) -> Done<(Mode, Option<Precision>)> {
    let (mut options, mut precision) = (options.iter().map(|option| option.to_ascii_lowercase()), None);
    while let Some(option) = options.next() {
        let mut operand = || options.next().ok_or_else(|| Error::Arity(command.into()));
        match option.as_slice() {
            b"nx" if mode == Mode::Set => mode = Mode::Create,
            b"xx" if mode == Mode::Set => mode = Mode::Replace,
            b"format" if matches!(&*operand()?, b"json" | b"string") => {}
            b"format" => return Err(Error::new("ERR wrong format")),
            b"fpha" if mode != Mode::Merge => {
                precision = Some(match &*operand()? {
                    b"fp16" => Precision::F16,
                    b"bf16" => Precision::Bf16,
                    b"fp32" => Precision::F32,
                    b"fp64" => Precision::F64,
                    _ => return Err(Error::new("ERR invalid FPHA type")),
                })
            }
            _ => return Err(Error::Syntax),
        }
    }
    Ok((mode, precision))
}

/// Returns the document at `key`, without counting a keyspace hit or miss.
fn peek<'e>(exec: &'e mut Exec<'_>, key: &Key<'_>) -> Done<Option<&'e Json>> {
    let store = exec.stores.of(key.slot);
    let Some(handle) = store.peek(exec.db, key, exec.now) else { return Ok(None) };
    Ok(Some(store.collection(handle)?))
}

fn store(exec: &mut Exec<'_>, key: &Key<'_>, json: Json, is_new: bool, expiry: Deadline) {
    exec.stores.of(key.slot).set_object(exec.db, key, Object::Json(json), expiry, exec.now);
    if is_new {
        exec.notify(Class::NEW, "new", key);
    }
}

/// Returns the TTL change to apply when the whole document is replaced. Valkey clears the TTL, and Redis keeps it.
fn expiry_after_replacement(rules: Rules) -> Deadline {
    if rules.is_valkey() { Deadline::Clear } else { Deadline::Keep }
}

fn set_one(exec: &mut Exec<'_>, args: &[&[u8]], command: &'static str, mode: Mode) -> Done {
    let ((mode, precision), key, rules) =
        (parse_options(&args[4..], command, mode)?, exec.key(args[1]), Rules::of(exec));
    let exists = peek(exec, &key)?.is_some();
    let value = parse_value(args[3], precision)?;
    let is_set = match (exists, is_root(args[2]), mode) {
        (false, _, Mode::Replace) | (true, true, Mode::Create) => false,
        (false, false, _) => return Err(Error::new(NOT_AT_ROOT)),
        (true, false, _) | (true, true, Mode::Merge) => {
            let change = |json: &mut Json| {
                let steps = rules.steps_to_assign(json, args[2])?;
                assign(json, &steps, &value, mode, rules).map(|is_set| (is_set, is_set))
            };
            edit(exec, &key, args[2], command, change)? == Some(true)
        }
        (_, true, _) => {
            rules.check_depth(0, &value)?;
            store(exec, &key, Json::new(value.node()), !exists, expiry_after_replacement(rules));
            report(exec, &key, args[2], command);
            true
        }
    };
    if is_set {
        exec.reply.ok()
    } else {
        exec.reply.null()
    }
    Ok(())
}

/// Checks that a path may be used to create a value. The path must consist only of member names and array indexes. Array elements
/// cannot be created, so a path that ends in an index is an error unless it matches an existing element (`has_match`).
fn check_creatable(steps: &[Step<'_>], has_match: bool) -> Done {
    if !steps.iter().all(|step| matches!(step, Step::Name(_) | Step::Index(_))) {
        Err(Error::new("Err wrong static path"))
    } else if !has_match && matches!(steps.last(), Some(Step::Index(_))) {
        Err(Error::new("ERR array index out of range"))
    } else {
        Ok(())
    }
}

/// Replaces or patches the values that `steps` match, or adds the object member that the last step names. Returns whether any
/// value was written.
fn assign(json: &mut Json, steps: &[Step<'_>], value: &Parsed, mode: Mode, rules: Rules) -> Done<bool> {
    let mut matches = rules.select(json, steps)?;
    // Unlike Redis, Valkey can add the member to several objects at once, even if the path also matches existing values.
    let creates = mode != Mode::Replace && (matches.is_empty() || mode == Mode::Create || rules.is_valkey());
    if creates && !rules.is_valkey() {
        check_creatable(steps, !matches.is_empty())?;
    }
    if mode == Mode::Create && !matches.is_empty() {
        return Ok(false);
    }
    let (mut parents, mut label) = (Vec::new(), Vec::new());
    if creates
        && let [steps @ .., Step::Name(name)] = steps
        && !steps.iter().any(|step| matches!(step, Step::Descendants))
    {
        let lacks_member = |object: Node<'_>| object.is_object() && object.find(name).is_none();
        parents.extend(rules.select(json, steps)?.into_iter().filter(|parent| lacks_member(value_at(json, parent))));
        label = [b"\"", &**name, b"\":"].concat();
    }
    let levels = matches.iter().map(|address| address.len()).chain(parents.iter().map(|address| address.len() + 1));
    let Some(level) = levels.max() else { return Ok(false) };
    rules.check_depth(level, value)?;
    rules.check_growth(json, label.len() + value.node().size(), matches.len() + parents.len())?;
    for parent in parents {
        json.edit(&parent, &Edit::Append(&[Member { label: &label, value: value.node() }]));
    }
    if mode == Mode::Merge && matches.len() > 1 {
        // Redis patches the outer matches first, which can move or remove the inner ones. Each match is therefore looked up again
        // by its original path.
        let original = json.clone();
        for address in matches {
            let current =
                Selector::unlimited(json.root(), Dialect::Redis).addresses(&path_to(original.root(), &address))?;
            current.iter().for_each(|address| json.merge(address, value.node()));
        }
    } else if mode == Mode::Merge {
        matches.iter().for_each(|address| json.merge(address, value.node()));
    } else {
        // Replacing the deepest matches first keeps the other addresses valid.
        matches.sort_by_key(|address| Reverse(address.len()));
        matches.iter().for_each(|address| json.edit(address, &Edit::Replace(value.node())));
    }
    Ok(true)
}

/// `JSON.MSET key path value [key path value ...]`. The command edits copies of the documents, so that an error leaves all keys
/// unchanged.
pub fn mset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (triples, []) = args[1..].as_chunks::<3>() else { return Err(Error::Arity("json.mset".into())) };
    let (rules, mut copies) = (Rules::of(exec), BTreeMap::new());
    for [name, path, text] in triples {
        let original = peek(exec, &exec.key(name))?;
        if is_root(path) {
            let value = parse_value(text, None)?;
            rules.check_depth(0, &value)?;
            copies.insert(name, (Json::new(value.node()), original.is_none(), expiry_after_replacement(rules)));
            continue;
        }
        let original = original.ok_or_else(|| Error::new(NOT_AT_ROOT))?;
        let steps = rules.steps_to_assign(original, path)?;
        let (value, (copy, ..)) =
            (parse_value(text, None)?, copies.entry(name).or_insert_with(|| (original.clone(), false, Deadline::Keep)));
        if rules.is_valkey() {
            assign(copy, &steps, &value, Mode::Set, rules)?;
            continue;
        }
        // Redis evaluates all paths on the documents as they were before the command.
        let mut matches = rules.select(original, &steps)?;
        rules.check_growth(copy, value.node().size(), matches.len())?;
        if matches.is_empty() {
            check_creatable(&steps, false)?;
            if !rules.select(original, &steps[..steps.len() - 1])?.is_empty() {
                assign(copy, &steps, &value, Mode::Create, rules)?;
            }
        }
        matches.sort_by_key(|address| Reverse(address.len()));
        for address in matches {
            assign(copy, &path_to(original.root(), &address), &value, Mode::Replace, rules)?;
        }
    }
    for [name, ..] in triples {
        let key = exec.key(name);
        if let Some((json, is_new, expiry)) = copies.remove(name) {
            store(exec, &key, json, is_new, expiry);
        }
        report(exec, &key, b"$", "json.mset");
    }
    exec.reply.ok();
    Ok(())
}
