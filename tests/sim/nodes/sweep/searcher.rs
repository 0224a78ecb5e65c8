//! In a setup with a search index, each tag has one document, and a client keeps asking the lone primary for all of them.
//!
//! An answer must list each document once, unless the scenario destroys it. Errors are allowed until the cluster has recovered.

use super::machines::run_until_ok;
use super::setup::{Tag, VOTER, deployment};
use super::verdict::{self, seconds};
use super::{machines, writers};
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::{Client, Lost, args};
use crate::nodes::round::spawn;
use std::sync::Mutex;

const INTERVAL: u64 = 40 * MS;

/// Each different answer, and when it was first given.
static ANSWERS: Mutex<Vec<(Vec<String>, u64)>> = Mutex::new(Vec::new());

pub fn populate() {
    if deployment().setup.has_index {
        run_until_ok(VOTER, "FT._CREATEIFNX documents PREFIX 1 doc: SCHEMA n NUMERIC");
        for tag in Tag::ALL {
            run_until_ok(tag.first_owner(), &format!("HSET doc:{{{}}} n 1", tag.text()));
        }
    }
}

pub fn start() {
    if deployment().setup.has_index {
        spawn("searcher".into(), || {
            while writers::are_running() {
                _ = search();
                kernel::sleep(INTERVAL);
            }
        });
    }
}

/// Returns the keys of an answer, or `None` for an error.
fn search() -> Result<Option<Vec<String>>, Lost> {
    let mut client = Client::connect(machines::address(VOTER))?.quiet();
    client.send(&[args("FT.SEARCH documents * NOCONTENT")])?;
    let reply = client.read(20 * SECOND)?;
    if reply.is_error() {
        return Ok(None);
    }
    let keys = Vec::from_iter(reply.texts().skip(1));
    if reply.items()[0].text() != keys.len().to_string() || !keys.is_sorted_by(|one, next| one < next) {
        verdict::fail("a search counts a document twice", &format!("{reply:?} at {}", seconds(kernel::now())));
    }
    let mut answers = ANSWERS.lock().unwrap();
    if answers.iter().all(|(known, _)| *known != keys) {
        answers.push((keys.clone(), kernel::now()));
    }
    Ok(Some(keys))
}

/// Fails the case if an answer has lacked a document that has survived. Returns whether the cluster answers again.
pub fn judge() -> bool {
    if !deployment().setup.has_index {
        return true;
    }
    let Ok(Some(survivors)) = search() else { return false };
    for (keys, time) in ANSWERS.lock().unwrap().iter() {
        if survivors.iter().any(|key| !keys.contains(key)) {
            verdict::fail("a search is partial", &format!("{keys:?} at {}", seconds(*time)));
        }
    }
    true
}
