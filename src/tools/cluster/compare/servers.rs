//! `coreslot cluster compare`: compares the data of two servers. It changes nothing.

use super::{Comparison, Difference};
use crate::base::escape;
use crate::tools::Result;
use crate::tools::access::Access;
use crate::tools::cluster::census::Selection;
use crate::tools::cluster::router::Router;
use crate::tools::cluster::value;
use crate::tools::progress::{Progress, print};
use clap::{Arg, ArgMatches, Command};

/// The comparison stops after this many differences, because confirming each batch of them takes `MAX_LAG`.
const MAX_DIFFERENCES: usize = 1000;
const MAX_LISTED: usize = 20;

pub fn command() -> Command {
    let server = |name, help| Arg::new(name).value_name("HOST:PORT").required(true).help(help);
    Command::new("compare")
        .about("Compare the values, TTLs and functions of two servers, in all databases")
        .after_help("Clients may keep writing. The exit status is 1 if the servers differ, or cannot be read.")
        .arg(server("original", "A Redis, Valkey or coreslot server, standalone or in a cluster"))
        .arg(server("copy", "Its replica, or another server that should have the same data"))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    Progress::redirect_to_stderr();
    // Brackets are optional around any host, because the port always follows the last colon.
    let connect = |name| access.unidentified(&value::<String>(options, name).replace(['[', ']'], ""));
    let (original, copy) = (connect("original")?, connect("copy")?);
    // Fail now if a database exists on only one server. The router would retry the failed SELECT until it times out.
    for (one, other) in [(&original, &copy), (&copy, &original)] {
        one.info()?.databases().try_for_each(|(db, _)| other.with_client(db, |_| Ok(())))?;
    }
    let mut comparison = Comparison::new([&original, &copy].map(Router::single), Selection::default())?;
    let mut report = Report::default();
    let outcome =
        comparison.walk(|comparison, db, keys| report.add(keys.len(), comparison.lasting_differences(db, keys)?));
    if report.differences.is_empty() {
        outcome.clone()?;
    }
    match original.libraries().and_then(|libraries| Ok(libraries == copy.libraries()?)) {
        Ok(true) => {}
        Ok(false) => report.differences.push("the functions".into()),
        Err(error) => eprintln!("warning: the functions were not compared: {}", escape::line(&error)),
    }
    report.print(comparison.unreadable);
    outcome?;
    match report.differences.is_empty() {
        true => Ok(()),
        false => Err(format!("{copy} differs from {original}. If it is a replica, check its lag or force a full sync")),
    }
}

#[derive(Default)]
struct Report {
    keys: usize,
    /// The number of keys that changed too quickly to be verified.
    changing: usize,
    differences: Vec<String>,
}

impl Report {
    /// Records the result for a batch of `keys` keys. Fails once there are too many differences to continue.
    fn add(&mut self, keys: usize, differences: Vec<Difference<'_>>) -> Result {
        self.keys += keys;
        for Difference { db, key, is_changing } in differences {
            if is_changing {
                self.changing += 1;
            } else {
                let name = str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), Into::into);
                self.differences.push(format!("{name} in database {db}"));
            }
        }
        match self.differences.len() {
            ..MAX_DIFFERENCES => Ok(()),
            count => {
                Err(format!("stopped after {count} differences: check that the second server is a copy of the first"))
            }
        }
    }

    /// Prints the summary and the first differences. Programs parse this text, so its wording must not change.
    fn print(&self, unreadable: usize) {
        let differing = if self.differences.is_empty() { "none".into() } else { self.differences.len().to_string() };
        let mut summary = format!("{} keys were compared, value by value: {differing} differ", self.keys);
        for (count, remark) in
            [(self.changing, "were being written all the time"), (unreadable, "are of types that can't be read")]
        {
            if count > 0 {
                summary += &format!("; {count} {remark}");
            }
        }
        print(summary);
        self.differences.iter().take(MAX_LISTED).for_each(|name| print(format!("  differs: {name}")));
    }
}
