//! Generates valid and nearly valid commands from a server's `COMMAND DOCS`.

use super::samples::{self, Keys};
use super::value::Value;
use coreslot::base::random::Random;
use std::collections::{BTreeMap, BTreeSet};

pub type Args = Vec<String>;

/// A server's commands by full name (`get`, `xgroup|create`).
pub type Grammar = BTreeMap<String, Command>;

#[derive(Clone, PartialEq)]
pub struct Command {
    pub name: String,
    pub group: String,
    /// The keywords of all the command's options.
    pub tokens: BTreeSet<String>,
    pub has_keys: bool,
    pub blocks: bool,
    pub writes: bool,
    arguments: Vec<Argument>,
}

/// A node of the argument tree.
#[derive(Clone, PartialEq)]
struct Argument {
    name: String,
    kind: String,
    token: Option<String>,
    flags: Vec<String>,
    children: Vec<Argument>,
}

/// Builds the grammar of a server. `run` must execute a command on that server and return the reply.
pub fn read(mut run: impl FnMut(&str) -> Value) -> Grammar {
    let blocking: Vec<_> = run("ACL CAT blocking").texts().collect();
    let writing: Vec<_> = run("ACL CAT write").texts().collect();
    let mut grammar = Grammar::new();
    for (name, docs) in run("COMMAND DOCS").pairs() {
        for (name, docs) in docs.field("subcommands").map_or(vec![(name, docs)], |all| all.pairs().collect()) {
            let (name, arguments) = (name.to_lowercase(), Argument::list(docs));
            let all: Vec<_> = arguments.iter().flat_map(Argument::descendants).collect();
            let command = Command {
                name: name.clone(),
                group: docs.field("group").expect("a group").text().replace('_', "-"),
                tokens: all
                    .iter()
                    .filter_map(|argument| argument.token.clone())
                    .filter(|token| !token.is_empty())
                    .collect(),
                has_keys: all.iter().any(|argument| argument.kind == "key"),
                blocks: blocking.contains(&name),
                writes: writing.contains(&name),
                arguments,
            };
            grammar.insert(name, command);
        }
    }
    grammar
}

impl Command {
    /// Returns whether `args` repeat an option or combine mutually exclusive options.
    pub fn has_conflict(&self, args: &[String]) -> bool {
        let uses = |argument: &Argument| {
            args[1..]
                .iter()
                .filter(|arg| argument.token.as_ref().is_some_and(|token| arg.eq_ignore_ascii_case(token)))
                .count()
        };
        self.arguments.iter().flat_map(Argument::descendants).any(|argument| {
            let used =
                argument.children.iter().filter(|child| child.descendants().into_iter().any(|inner| uses(inner) > 0));
            uses(argument) > 1 || argument.kind == "oneof" && used.count() > 1
        })
    }
}

impl Argument {
    fn list(parent: &Value) -> Vec<Argument> {
        let parse = |docs: &Value| {
            let text = |name| docs.field(name).map(|value| value.text().to_owned());
            Argument {
                name: text("name").expect("a name").to_lowercase(),
                kind: text("type").expect("a type"),
                token: text("token"),
                flags: docs.field("flags").into_iter().flat_map(Value::texts).collect(),
                children: Argument::list(docs),
            }
        };
        parent.field("arguments").into_iter().flat_map(Value::items).map(parse).collect()
    }

    fn descendants(&self) -> Vec<&Argument> {
        self.children.iter().flat_map(Argument::descendants).chain([self]).collect()
    }

    fn is(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }
}

/// The state of generating one command.
pub struct Generator<'a> {
    command: &'a Command,
    keys: &'a Keys,
    random: &'a mut Random,
    /// How many times each repeatable argument occurs. All of them use the same number, so that lists of keys, IDs and weights
    /// have equal lengths and match counts such as `numkeys`.
    repeats: usize,
}

impl<'a> Generator<'a> {
    pub fn new(command: &'a Command, keys: &'a Keys, random: &'a mut Random) -> Generator<'a> {
        let repeats = if keys.is_single() { 1 } else { [1, 1, 2, 3][random.index(4)] };
        Generator { command, keys, random, repeats }
    }

    /// Generates a command from the grammar, then applies `mutations` random mistakes.
    pub fn generate(&mut self, mutations: usize) -> Args {
        let command = self.command;
        let mut clauses: Vec<Args> = command.arguments.iter().map(|argument| self.expand_or_omit(argument)).collect();
        for _ in 0..mutations {
            self.mutate(&mut clauses);
        }
        command.name.split('|').map(str::to_uppercase).chain(clauses.concat()).collect()
    }

    fn expand_or_omit(&mut self, argument: &Argument) -> Args {
        if argument.is("optional") && self.random.index(5) < 3 { Args::new() } else { self.expand(argument) }
    }

    fn expand(&mut self, argument: &Argument) -> Args {
        let mut args = Args::new();
        for repeat in 0..if argument.is("multiple") { self.repeats } else { 1 } {
            if repeat == 0 || argument.is("multiple_token") {
                args.extend(argument.token.clone());
            }
            match argument.kind.as_str() {
                "pure-token" => {}
                "oneof" => {
                    let choice = self.random.index(argument.children.len());
                    args.extend(self.expand(&argument.children[choice]));
                }
                "block" => argument.children.iter().for_each(|child| args.extend(self.expand_or_omit(child))),
                "key" => args.push(self.keys.pick(self.random)),
                _ if samples::is_count(&argument.name) => args.push(self.repeats.to_string()),
                kind => args.push(samples::pick(self.command, &argument.name, kind, self.keys, self.random)),
            }
        }
        args
    }

    fn mutate(&mut self, clauses: &mut Vec<Args>) {
        let command = self.command;
        let has_token = |argument: &Argument| argument.descendants().iter().any(|inner| inner.token.is_some());
        let options: Vec<usize> =
            (0..command.arguments.len()).filter(|at| has_token(&command.arguments[*at])).collect();
        let [one, other] = [(); 2].map(|()| options.get(self.random.index(options.len())).copied());
        let filled: Vec<usize> = (0..clauses.len()).filter(|at| !clauses[*at].is_empty()).collect();
        let clause = filled.get(self.random.index(filled.len())).copied();
        let token = command.tokens.iter().nth(self.random.index(command.tokens.len()));
        let odd = token.filter(|_| self.random.index(3) == 0).cloned().unwrap_or_else(|| samples::odd(self.random));
        match (self.random.index(10), one.zip(other), clause) {
            // Repeat an option, with other values or as a conflicting alternative.
            (0..3, Some((one, other)), _) => {
                clauses[one] = self.expand(&command.arguments[one]);
                clauses[other].splice(0..0, self.expand(&command.arguments[one]));
            }
            (3, Some((one, other)), _) => clauses.swap(one, other),
            // Reorder the options within one clause.
            (4, Some((one, _)), _) => {
                let last = clauses[one].iter().rposition(|arg| command.tokens.contains(arg));
                clauses[one].rotate_left(last.unwrap_or(0));
            }
            (5, Some((one, _)), _) => clauses[one].iter_mut().for_each(|arg| arg.make_ascii_lowercase()),
            (6, ..) | (_, _, None) => clauses.push(vec![odd]),
            (choice, _, Some(clause)) => {
                let at = self.random.index(clauses[clause].len());
                clauses[clause].splice(at..=at, (choice != 7).then_some(odd));
            }
        }
    }
}
