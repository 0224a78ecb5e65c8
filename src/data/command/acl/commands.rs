//! Command permissions as a bitmap, and its conversion back to ACL rules.

use crate::spec::{self, COUNT, Spec, acl, commands};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The length of the bitmap in 64-bit words. It has one bit per command, and at least one extra bit for `FUTURE`.
const WORDS: usize = COUNT / 64 + 1;
/// The index of the last bit, which represents commands added in the future. Only `+@all` sets it.
const FUTURE: usize = WORDS * 64 - 1;

type Bits = [u64; WORDS];

/// A category's commands.
struct Category {
    bit: u32,
    name: &'static str,
    /// The commands in the category.
    members: Bits,
    /// The commands that a category rule affects: the members and all their subcommands.
    affected: Bits,
}

static CATEGORIES: LazyLock<Vec<Category>> = LazyLock::new(|| {
    let category = |(bit, name): &(u32, &'static str)| {
        let mut category = Category { bit: *bit, name, members: [0; WORDS], affected: [0; WORDS] };
        for spec in spec::all().iter().filter(|spec| spec.categories() & bit != 0) {
            put(&mut category.members, spec.id(), true);
            with_subcommands(spec, |id| put(&mut category.affected, id, true));
        }
        category
    };
    acl::NAMES.iter().map(category).collect()
});

fn has(bits: &Bits, id: usize) -> bool {
    bits[id / 64] >> (id % 64) & 1 == 1
}

fn put(bits: &mut Bits, id: usize, value: bool) {
    let bit = 1 << (id % 64);
    if value { bits[id / 64] |= bit } else { bits[id / 64] &= !bit }
}

fn with_subcommands(spec: &Spec, mut visit: impl FnMut(usize)) {
    visit(spec.id());
    spec.subcommands().iter().for_each(|sub| visit(sub.id()));
}

/// The set of commands that a selector allows.
#[derive(Clone, Debug, Eq)]
pub struct Commands {
    bits: Bits,
    /// Whether nothing has been removed since `+@all`, so that checks can skip the bitmap.
    all: bool,
    /// The allowed first arguments of otherwise forbidden commands, by command ID.
    first_args: BTreeMap<usize, Vec<Box<[u8]>>>,
    /// The rules since `+@all` or `-@all` that still have an effect. Each name occurs once.
    applied: Vec<Rule>,
}

/// A rule such as `+get` or `-@admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rule {
    allows: bool,
    is_category: bool,
    name: &'static str,
}

impl PartialEq for Commands {
    fn eq(&self, other: &Commands) -> bool {
        (self.bits, self.all, &self.first_args) == (other.bits, other.all, &other.first_args)
    }
}

impl Commands {
    /// Creates an empty set or, if `all` is true, the set of all present and future commands.
    pub fn new(all: bool) -> Commands {
        Commands {
            bits: [if all { u64::MAX } else { 0 }; WORDS],
            all,
            first_args: BTreeMap::new(),
            applied: Vec::new(),
        }
    }

    /// Returns whether all commands are allowed.
    pub fn are_all(&self) -> bool {
        self.all
    }

    /// Returns whether this command may be called with these arguments.
    pub fn allow(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        if self.all || has(&self.bits, spec.id()) {
            return true;
        }
        let position = if spec.container().is_some() { 2 } else { 1 };
        let (Some(allowed), Some(first)) = (self.first_args.get(&spec.id()), args.get(position)) else { return false };
        allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(first))
    }

    /// Allows or forbids a command with its subcommands.
    pub fn change(&mut self, spec: &Spec, allow: bool) {
        with_subcommands(spec, |id| put(&mut self.bits, id, allow));
        self.first_args.remove(&spec.id());
        self.all &= allow;
        self.record(Rule { allows: allow, is_category: false, name: spec.full_name() });
    }

    fn record(&mut self, rule: Rule) {
        let is_covered = |name: &str| name == rule.name || name.split('|').next() == Some(rule.name);
        self.applied.retain(|old| old.is_category != rule.is_category || !is_covered(old.name));
        self.applied.push(rule);
    }

    /// Returns rules that reproduce this set, apart from its first arguments. Unlike `describe`, they name only what the
    /// operator has named, so that a release with fewer commands can load them.
    pub(super) fn applied_rules(&self) -> Vec<Vec<u8>> {
        let sign = |allows: bool| if allows { "+" } else { "-" };
        let rules = self.applied.iter().map(|Rule { allows, is_category, name }| {
            format!("{}{}{name}", sign(*allows), if *is_category { "@" } else { "" })
        });
        [format!("{}@all", sign(has(&self.bits, FUTURE)))].into_iter().chain(rules).map(String::into_bytes).collect()
    }

    /// Allows or forbids the commands of a category, given as a single flag bit.
    pub fn change_category(&mut self, category: u32, allow: bool) {
        for category in CATEGORIES.iter().filter(|known| known.bit == category) {
            for (word, affected) in self.bits.iter_mut().zip(category.affected) {
                *word = if allow { *word | affected } else { *word & !affected };
            }
            self.first_args.retain(|id, _| !has(&category.members, *id));
            self.record(Rule { allows: allow, is_category: true, name: category.name });
        }
        self.all &= allow;
    }

    /// Allows a command when its first argument is `arg`, in addition to any first arguments already allowed.
    pub fn allow_first_arg(&mut self, spec: &Spec, arg: &[u8]) {
        let allowed = self.first_args.entry(spec.id()).or_default();
        if !allowed.iter().any(|known| known.eq_ignore_ascii_case(arg)) {
            allowed.push(arg.into());
        }
    }

    /// Splits these permissions into a copy without the allowed first arguments, and a list of `+command|argument` rules that
    /// allow those arguments.
    pub fn split_first_args(&self) -> (Commands, Vec<Vec<u8>>) {
        let mut rules = Vec::new();
        for (id, args) in self.first_args.iter().filter(|(id, _)| !has(&self.bits, **id)) {
            rules.extend(args.iter().map(|arg| [b"+", spec::all()[*id].full_name().as_bytes(), b"|", arg].concat()));
        }
        (Commands { first_args: BTreeMap::new(), applied: self.applied.clone(), ..*self }, rules)
    }

    /// Returns rules that reproduce this set: `+@all` or `-@all`, the best-fitting categories, then single commands. Source:
    /// Redis 7.0 `ACLDescribeSelectorCommandRules`.
    pub fn describe(&self) -> Vec<u8> {
        let additive = !has(&self.bits, FUTURE);
        let mut described = Commands::new(!additive);
        let mut rules = if additive { b"-@all".to_vec() } else { b"+@all".to_vec() };
        for category in self.best_categories(additive) {
            described.change_category(category.bit, additive);
            rules.extend_from_slice(if additive { b" +@" } else { b" -@" });
            rules.extend_from_slice(category.name.as_bytes());
        }
        for spec in commands() {
            self.describe_command(spec, &mut described, &mut rules);
            spec.subcommands().iter().for_each(|sub| self.describe_command(sub, &mut described, &mut rules));
            for arg in self.first_args.get(&spec.id()).into_iter().flatten().filter(|_| !has(&self.bits, spec.id())) {
                rules.extend([b" +", spec.full_name().as_bytes(), b"|", arg].concat());
            }
        }
        rules
    }

    /// Chooses the categories that `describe` lists, best fit first. If `additive`, they become `+@category` rules, and
    /// otherwise `-@category` rules. A category is chosen only if its rule gives more commands the right permission than the
    /// wrong one.
    fn best_categories(&self, additive: bool) -> Vec<&'static Category> {
        let (mut remaining, mut chosen) = (self.bits, Vec::new());
        let mut candidates: Vec<&'static Category> = CATEGORIES.iter().collect();
        loop {
            let fit = |category: &&Category| {
                let count = |bits: Bits| -> u32 { bits.iter().map(|word| word.count_ones()).sum() };
                let on = count(std::array::from_fn(|at| category.members[at] & remaining[at]));
                let off = count(category.members) - on;
                if additive { (on, off) } else { (off, on) }
            };
            let mut best: Option<(usize, u32, u32)> = None;
            for (at, (correct, wrong)) in
                candidates.iter().map(fit).enumerate().filter(|(_, (correct, wrong))| correct > wrong)
            {
                if best.is_none_or(|(_, best_correct, best_wrong)| {
                    wrong < best_wrong || wrong == best_wrong && correct > best_correct
                }) {
                    best = Some((at, correct, wrong));
                }
            }
            let Some((at, ..)) = best else { return chosen };
            let category = candidates.remove(at);
            for (word, affected) in remaining.iter_mut().zip(category.affected) {
                *word = if additive { *word & !affected } else { *word | affected };
            }
            chosen.push(category);
        }
    }

    fn describe_command(&self, spec: &Spec, described: &mut Commands, rules: &mut Vec<u8>) {
        let allowed = has(&self.bits, spec.id());
        if allowed != has(&described.bits, spec.id()) {
            rules.extend_from_slice(if allowed { b" +" } else { b" -" });
            rules.extend_from_slice(spec.full_name().as_bytes());
            described.change(spec, allowed);
        }
    }
}
