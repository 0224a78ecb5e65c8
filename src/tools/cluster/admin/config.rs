//! `coreslot cluster config`: compares or changes settings.

use super::model::{self, Model, Settings};
use super::report::{self, Item, Listing};
use super::saving::Changed;
use super::{Rollout, call, safety, words};
use crate::node::config::{Caller, Config, table};
use crate::tools::Result;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::cluster::refuse;
use crate::tools::progress::print;
use clap::{ArgMatches, Command};
use std::collections::BTreeMap;

const ACTIONS: &str = "diff                    List the settings that differ [default]
get PATTERN             List the matching settings
set NAME VALUE ...      Change settings on every node, and save them";

/// The settings whose defaults follow the machine's memory, which varies slightly even between equal machines.
const SIZED: [&str; 4] =
    ["repl-backlog-size", "rollback-max-size", "repl-sync-spool-size", "client-output-buffer-limit"];

pub fn command() -> Command {
    super::subcommand("config", "Compare the nodes' settings, or change them everywhere", ACTIONS)
        .arg(words::secret_file())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (action, arguments) = words::action(options);
    match (action.as_str(), &arguments[..]) {
        ("diff", []) => report::run(options, access, Listing::Conflicts, |node| {
            let mut settings = model::settings(node, "*")?;
            let is_witness = settings.get("group-witness").is_some_and(|it| it == "yes");
            settings.retain(|name, _| model::is_shared(name) && (!is_witness || model::affects_witness(name)));
            settings
                .iter_mut()
                .filter(|(name, _)| SIZED.contains(&name.as_str()))
                .for_each(|(_, value)| *value = rounded(value));
            Ok(items(settings))
        }),
        ("get", [_, ..]) => {
            report::run(options, access, Listing::All, |node| model::settings(node, &arguments.join(" ")).map(items))
        }
        ("set", [_, ..]) if arguments.len().is_multiple_of(2) => set(options, access, &arguments),
        _ => Err("expected diff, get PATTERN, or set NAME VALUE. Put a value with spaces in quotes".into()),
    }
}

/// Rounds the sizes in a value to two digits of mebibytes.
fn rounded(value: &str) -> String {
    let round = |word: &str| match word.parse::<u64>().map(|bytes| bytes >> 20) {
        Ok(mib @ 1..) => format!("~{}mb", mib - mib % 10_u64.pow(mib.ilog10().saturating_sub(1))),
        _ => word.into(),
    };
    Vec::from_iter(value.split(' ').map(round)).join(" ")
}

fn items(settings: Settings) -> BTreeMap<String, Item> {
    let item = |name: &str, text: String| match model::is_secret(name) && !text.is_empty() {
        true => Item { text: String::new(), secrets: [text].into() },
        false => Item { text, secrets: [].into() },
    };
    settings.into_iter().map(|(name, value)| (name.clone(), item(&name, value))).collect()
}

fn set(options: &ArgMatches, access: &Access, words: &[String]) -> Result {
    let words = words::insert_secret(options, words, |at| at % 2 == 1 && model::is_secret(&words[at - 1]))?;
    let wanted = Settings::from_iter(
        words.as_chunks::<2>().0.iter().map(|[name, value]| (model::canonical(name), value.clone())),
    );
    if 2 * wanted.len() < words.len() {
        return Err("a setting is named twice".into());
    }
    // After an interruption, some nodes already have the new password.
    let password = wanted.get("requirepass");
    let access =
        password.filter(|_| access.user() == "default").map_or(access.clone(), |new| access.clone().or_password(new));
    let mut rollout = Rollout::begin("config", options, &access)?;
    let before = rollout.roster.each(Model::read)?;
    wanted.iter().try_for_each(|(name, value)| validate(name, value, &before))?;
    let mut after = before.clone();
    after.iter_mut().for_each(|node| wanted.iter().for_each(|(name, value)| node.set(name, value)));
    let mut problems = safety::new_problems(&before, &after, access.passwords(), rollout.roster.is_complete());
    let own = wanted
        .keys()
        .filter(|name| model::is_identity(name) && !name.starts_with("http-") && !name.starts_with("proxy-"));
    problems.extend(own.map(|name| format!("{name} identifies a node or its files: change it on one node at a time")));
    if before.iter().zip(&after).any(|(old, new)| old.text("tls-cluster") != new.text("tls-cluster")) {
        problems.push("the nodes cannot reach each other while their tls-cluster differs".into());
    }
    refuse(options, problems)?;
    let settings = Vec::from_iter(wanted.keys().map(String::as_str));
    rollout.apply(
        &settings.join(", "),
        Changed { settings: &settings, users: password.map(|_| "default").as_slice(), is_new: false },
        |node| change(node, &wanted, options.get_flag("force")),
    )
}

fn validate(name: &str, value: &str, nodes: &[Model]) -> Result {
    // `CONFIG GET *` omits hidden settings.
    let is_hidden = table::find(name.as_bytes()).is_some_and(|row| row.hidden);
    let lacking = nodes.iter().filter(|node| !is_hidden && !node.settings.contains_key(name));
    let lacking = Vec::from_iter(lacking.map(|node| node.address.as_str()));
    match table::nearest(name.as_bytes()) {
        _ if lacking.is_empty() => {}
        _ if lacking.len() < nodes.len() => {
            return Err(format!("{name} is unknown on {}: upgrade them first", report::list(&lacking)));
        }
        Some(similar) if similar != name => return Err(format!("there is no setting {name}: did you mean {similar}?")),
        // The word may be a misplaced password.
        _ => return Err("the nodes do not know one of these settings: list theirs with get '*'".into()),
    }
    // Whether a protected setting may change is up to each node.
    if nodes.iter().any(|node| node.is_coreslot) && table::find(name.as_bytes()).is_some_and(|row| !row.protected) {
        let result = Config::default().set(&[name.as_bytes(), value.as_bytes()], Caller::default());
        result.map(drop).map_err(|error| match error.to_string() {
            error if error.contains("immutable") => {
                format!("{name} cannot change at runtime: edit the files, then use coreslot cluster restart")
            }
            error => error,
        })?;
    }
    Ok(())
}

/// Changes one node. Reverts the change over the open connection if a new connection fails.
fn change(node: &Member, wanted: &Settings, is_forced: bool) -> Result {
    let mut old = model::settings(node, "*")?;
    old.retain(|name, _| wanted.contains_key(name));
    send(node, wanted)?;
    if wanted.keys().any(|name| name.starts_with("tls-"))
        && node.field("INFO tls", "tls_cert_status").is_ok_and(|status| status == "expired")
    {
        print(format!("warning: {node} has a certificate or CA that has expired"));
    }
    match node.connect() {
        Err(error) if !is_forced => {
            send(node, &old).and(Err(format!("the change was reverted, because it locked this tool out: {error}")))
        }
        _ => Ok(()),
    }
}

pub(super) fn send(node: &Member, settings: &Settings) -> Result {
    let words = Vec::from_iter(settings.iter().flat_map(|(name, value)| [name.clone(), value.clone()]));
    let at_once = if node.info()?.version() < (7, 0) { 2 } else { words.len().max(1) };
    words.chunks(at_once).try_for_each(|words| call(node, "CONFIG SET", words))?;
    // CONFIG SET ignores an unchanged value, although ACL SETUSER may have changed the passwords since.
    let Some(password) = settings.get("requirepass") else { return Ok(()) };
    let rule = if password.is_empty() { "nopass".into() } else { format!(">{password}") };
    call(node, "ACL SETUSER default resetpass", &[rule])
}
