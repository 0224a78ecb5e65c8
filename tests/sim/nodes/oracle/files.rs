//! Recovers the data from a machine's files, without the node's loader.

use super::past::Past;
use super::reference::{self, Reference};
use super::state::State;
use crate::kernel::disk::{Inode, View};
use crate::kernel::{self, HostId};
use coreslot::base::ids::Db;

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

/// Returns a file's inode, and its contents from `offset` on.
pub fn read(host: HostId, view: View, name: &str, offset: usize) -> Option<(Inode, Vec<u8>)> {
    kernel::with(|kernel| {
        let (inode, bytes) = kernel.disk(host).inspect(&format!("data/{name}"), view)?;
        Some((inode, bytes.get(offset..).unwrap_or_default().to_vec()))
    })
}

/// Returns the files that a start would load from the AOF.
pub fn aof_names(host: HostId, view: View) -> Vec<String> {
    let manifest = String::from_utf8(read(host, view, MANIFEST, 0).unwrap_or_default().1).expect("text");
    let rows = manifest.lines().map(|line| Vec::from_iter(line.split(' '))).filter(|row| row[0] == "file");
    rows.filter(|row| row[5] != "h").map(|row| format!("appendonlydir/{}", row[1])).collect()
}

/// The data in a multi-part AOF.
#[derive(Default)]
pub struct Aof {
    data: Reference,
    /// The files that have been replayed, each with the length of its replayed part.
    replayed: Vec<(Inode, usize)>,
    db: Db,
}

impl Aof {
    pub fn state(&self) -> &State {
        self.data.state()
    }

    pub fn into_data(self) -> Reference {
        self.data
    }

    /// Replays what is new. A crash can cut the AOF anywhere, so each transaction must lead to a state that has existed. Nothing
    /// counts as durable from a failed fsync on.
    pub fn update(&mut self, host: HostId, view: View, past: &Past) {
        let names = aof_names(host, view);
        let read =
            |name: &str, offset| read(host, view, name, offset).unwrap_or_else(|| panic!("{view:?} {name} is missing"));
        let is_current = |(index, (inode, length)): (usize, &(Inode, usize))| {
            let is_closed = index + 1 < self.replayed.len();
            let file = names.get(index).map(|name| read(name, *length));
            file.is_some_and(|(found, rest)| found == *inode && !(is_closed && reference::parse(&rest).count() > 0))
        };
        if !self.replayed.iter().enumerate().all(is_current) {
            *self = Aof::default();
        }
        for (index, name) in names.iter().enumerate().skip(self.replayed.len().saturating_sub(1)) {
            if index == self.replayed.len() {
                self.replayed.push((read(name, usize::MAX).0, 0));
                self.db = Db(0);
            }
            let inode = self.replayed[index].0;
            if view == View::Durable && kernel::with(|kernel| kernel.disk(host).suspect.contains(&inode)) {
                return;
            }
            let (bytes, is_base) = (read(name, self.replayed[index].1).1, name.contains(".base."));
            self.replayed[index].1 += if bytes.starts_with(b"REDIS") {
                self.data = Reference::load(&bytes).unwrap_or_else(|error| panic!("{view:?} {name}: {error}")).0;
                bytes.len()
            } else {
                self.replay(name, &bytes, (!is_base).then_some(past))
            };
            if is_base {
                past.check_snapshot(name, self.state(), None);
            }
        }
    }

    /// Executes the complete transactions in `bytes`, and returns their length.
    fn replay(&mut self, name: &str, bytes: &[u8], past: Option<&Past>) -> usize {
        let (mut unit, mut length) = (Vec::new(), 0);
        for command in reference::parse(bytes) {
            unit.push(command);
            let last = &unit[unit.len() - 1];
            if unit[0].is("multi") && !last.is("exec") {
                continue;
            }
            for command in &unit {
                if command.is("select") { self.db = command.db(1) } else { _ = self.data.apply(self.db, command) }
            }
            assert!(
                past.is_none_or(|past| past.has_existed(self.state())),
                "{name} leads to a state that no primary had, after {:?}",
                Vec::from_iter(unit.iter().map(ToString::to_string))
            );
            length = bytes.len() - last.rest;
            unit.clear();
        }
        length
    }
}

/// The data that would survive a power loss in `dump.rdb`.
#[derive(Default)]
pub struct Dump {
    inode: Option<Inode>,
    state: State,
}

impl Dump {
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn update(&mut self, host: HostId, past: &Past) {
        let read = |offset| read(host, View::Durable, "dump.rdb", offset);
        if let Some((inode, bytes)) = read(usize::MAX).filter(|it| Some(it.0) != self.inode).and_then(|_| read(0)) {
            let (data, facts) = Reference::load(&bytes).unwrap_or_else(|error| panic!("dump.rdb: {error}"));
            past.check_snapshot("dump.rdb", data.state(), facts.replication_offset.map(|offset| offset as u64));
            *self = Dump { inode: Some(inode), state: data.state().clone() };
        }
    }
}
