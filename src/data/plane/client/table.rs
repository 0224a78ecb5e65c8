//! The clients of one core.

use super::{Client, SCRIPT_CLIENT};
use coreslot_base::ids::{ClientId, ClientRef, ClientSlot};

/// The clients of one core, by index.
#[derive(Default)]
pub struct Clients {
    entries: Vec<Option<Box<Client>>>,
    count: usize,
    /// The index at which [`next_references`](Self::next_references) resumes.
    cursor: usize,
    /// The pseudo-client at [`SCRIPT_CLIENT`], excluded from counts and iteration.
    script: Option<Box<Client>>,
}

impl Clients {
    /// Inserts a client at `client.reference.index`.
    pub fn insert(&mut self, client: Client) {
        if client.reference.index == SCRIPT_CLIENT {
            self.script = Some(Box::new(client));
            return;
        }
        let index = client.reference.index.0 as usize;
        if self.entries.len() <= index {
            self.entries.resize_with(index + 1, || None);
        }
        self.count += usize::from(self.entries[index].is_none());
        self.entries[index] = Some(Box::new(client));
    }

    /// Removes the pseudo-client at [`SCRIPT_CLIENT`].
    pub fn remove_script_client(&mut self) {
        self.script = None;
    }

    /// Removes a client.
    pub fn remove(&mut self, reference: ClientRef) -> Option<Box<Client>> {
        self.get(reference)?;
        self.count -= 1;
        self.entries[reference.index.0 as usize].take()
    }

    /// Returns the client with this reference, if it is still connected.
    pub fn get(&self, reference: ClientRef) -> Option<&Client> {
        self.at(reference.index).filter(|client| client.reference == reference)
    }

    /// Returns the client at this index.
    pub fn at(&self, index: ClientSlot) -> Option<&Client> {
        match self.entries.get(index.0 as usize) {
            Some(entry) => entry.as_deref(),
            None if index == SCRIPT_CLIENT => self.script.as_deref(),
            None => None,
        }
    }

    /// Like `get`, but returns a mutable reference.
    pub fn get_mut(&mut self, reference: ClientRef) -> Option<&mut Client> {
        self.at_mut(reference.index).filter(|client| client.reference == reference)
    }

    /// Like `at`, but returns a mutable reference.
    #[inline]
    pub fn at_mut(&mut self, index: ClientSlot) -> Option<&mut Client> {
        match self.entries.get_mut(index.0 as usize) {
            Some(entry) => entry.as_deref_mut(),
            None if index == SCRIPT_CLIENT => self.script.as_deref_mut(),
            None => None,
        }
    }

    /// Returns the number of clients.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no clients.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates over all clients.
    pub fn iter(&self) -> impl Iterator<Item = &Client> {
        self.entries.iter().filter_map(|entry| entry.as_deref())
    }

    /// Returns references to all clients, for loops that modify the table.
    pub fn references(&self) -> Vec<ClientRef> {
        self.iter().map(|client| client.reference).collect()
    }

    /// Returns up to `limit` references, cycling through the table across calls.
    pub fn next_references(&mut self, limit: usize) -> Vec<ClientRef> {
        let next = self.entries[self.cursor..].iter().flatten().map(|client| client.reference);
        let next: Vec<ClientRef> = next.take(limit).collect();
        self.cursor = next.get(limit - 1).map_or(0, |last| last.index.0 as usize + 1);
        next
    }

    /// Looks up a client of this core by its ID.
    pub(crate) fn find(&self, id: ClientId) -> Option<ClientRef> {
        self.iter().find(|client| client.session.id == id).map(|client| client.reference)
    }
}

impl std::ops::Index<ClientSlot> for Clients {
    type Output = Client;

    #[inline]
    fn index(&self, index: ClientSlot) -> &Client {
        self.at(index).expect("the client being served exists")
    }
}

impl std::ops::IndexMut<ClientSlot> for Clients {
    #[inline]
    fn index_mut(&mut self, index: ClientSlot) -> &mut Client {
        self.at_mut(index).expect("the client being served exists")
    }
}

#[cfg(test)]
impl Clients {
    /// Adds a RESP3 client, for unit tests of subsystems.
    pub fn connect(&mut self) -> ClientRef {
        let reference = ClientRef { index: ClientSlot(self.len() as u32), generation: 0 };
        let user = coreslot_command::acl::Users::new(b"").default_user().clone();
        let mut session = super::session::Session::new(ClientId(self.len() as u64), 0, user);
        session.proto = coreslot_resp::Proto::Resp3;
        self.insert(Client::new(reference, session));
        reference
    }
}
