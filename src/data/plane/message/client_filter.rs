//! Filters for CLIENT LIST and CLIENT KILL. A client matches if it meets all conditions. Most conditions can be negated with
//! `NOT-`.

use coreslot_base::ids::{ClientId, Db};
use coreslot_base::number;
use coreslot_command::acl::Users;
use coreslot_resp::Error;

/// Kinds of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientType {
    /// An ordinary client.
    Normal,
    /// A replica of this node.
    Replica,
    /// A subscriber.
    PubSub,
    /// This node's primary.
    Primary,
}

/// The connection attributes that filters match.
pub struct Seen<'c> {
    /// CLIENT ID.
    pub id: ClientId,
    /// Its kind.
    pub kind: ClientType,
    /// The peer's address.
    pub addr: &'c str,
    /// The local address.
    pub laddr: &'c str,
    /// The name of its user.
    pub user: &'c [u8],
    /// CLIENT SETNAME.
    pub name: &'c [u8],
    /// CLIENT SETINFO LIB-NAME.
    pub library: &'c [u8],
    /// CLIENT SETINFO LIB-VER.
    pub version: &'c [u8],
    /// The selected database.
    pub db: Db,
    /// Connection age in seconds.
    pub age: u64,
    /// Seconds since its last command.
    pub idle: u64,
    /// CLIENT LIST flags.
    pub flags: &'c str,
    /// The capabilities from CLIENT CAPA, one letter each.
    pub capabilities: &'c str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Ids(Vec<u64>),
    Kind(ClientType),
    Addr(Vec<u8>),
    Laddr(Vec<u8>),
    Ip(Vec<u8>),
    User(Vec<u8>),
    Name(Vec<u8>),
    Library(Vec<u8>),
    Version(Vec<u8>),
    Db(Db),
    Flags(Vec<u8>),
    Capabilities(Vec<u8>),
    /// Minimum age in seconds.
    Age(u64),
    /// Minimum idle time in seconds.
    Idle(u64),
}

/// Valid CLIENT LIST flags.
const FLAGS: &[u8] = b"AbBcdeEiIMNOPrRStTuUx";
const CAPABILITIES: &[u8] = b"r";

impl Condition {
    fn holds(&self, client: &Seen<'_>) -> bool {
        let has_all = |letters: &[u8], wanted: &[u8]| wanted.iter().all(|letter| letters.contains(letter));
        match self {
            Condition::Ids(ids) => ids.contains(&client.id.0),
            Condition::Kind(kind) => client.kind == *kind,
            Condition::Addr(addr) => client.addr.as_bytes() == addr,
            Condition::Laddr(addr) => client.laddr.as_bytes() == addr,
            Condition::Ip(ip) => client
                .addr
                .rsplit_once(':')
                .is_some_and(|(own, _)| [own, own.trim_matches(['[', ']'])].iter().any(|own| own.as_bytes() == ip)),
            Condition::User(name) => client.user == name,
            Condition::Name(name) => client.name == name,
            Condition::Library(name) => client.library == name,
            Condition::Version(version) => client.version == version,
            Condition::Db(db) => client.db == *db,
            Condition::Flags(flags) => has_all(client.flags.as_bytes(), flags),
            Condition::Capabilities(wanted) => has_all(client.capabilities.as_bytes(), wanted),
            Condition::Age(seconds) => client.age >= *seconds,
            Condition::Idle(seconds) => client.idle >= *seconds,
        }
    }
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default)]
pub struct ClientFilter {
    /// Each condition with its expected result.
    conditions: Vec<(Condition, bool)>,
    skip: Option<ClientId>,
    /// The client that sent CLIENT KILL. If it matches the filter, it is closed only after it has been sent the reply.
    pub asked_by: Option<ClientId>,
}

/// Context for parsing a filter.
#[derive(Clone, Copy)]
pub struct FilterContext<'p> {
    /// The calling client.
    pub me: ClientId,
    /// The ACL users.
    pub users: &'p Users,
    /// The number of databases.
    pub databases: usize,
}

impl ClientFilter {
    pub(crate) fn reads_flags(&self) -> bool {
        self.conditions.iter().any(|(condition, _)| matches!(condition, Condition::Flags(_)))
    }

    /// Parses the arguments of CLIENT LIST.
    pub fn for_list(args: &[&[u8]], context: FilterContext<'_>) -> Result<ClientFilter, Error> {
        let mut filter = ClientFilter::default();
        let any = |text: &[u8]| number::parse_i64(text).map(|id| id as u64);
        filter.read(args, context, any, "ERR Invalid client ID")?;
        Ok(filter)
    }

    /// Parses CLIENT KILL. Also returns whether it has the legacy address-only form.
    pub fn for_kill(args: &[&[u8]], context: FilterContext<'_>) -> Result<(ClientFilter, bool), Error> {
        let mut filter = ClientFilter { asked_by: Some(context.me), ..Default::default() };
        if let [addr] = args {
            filter.conditions.push((Condition::Addr(addr.to_vec()), true));
            return Ok((filter, true));
        }
        filter.skip = Some(context.me);
        let positive = |text: &[u8]| number::parse_i64(text).filter(|id| *id > 0).map(|id| id as u64);
        filter.read(args, context, positive, "ERR client-id should be greater than 0")?;
        Ok((filter, false))
    }

    /// Parses all conditions. `id` parses a client ID, and `bad_id` is the error message for an invalid one.
    fn read(
        &mut self,
        mut args: &[&[u8]],
        context: FilterContext<'_>,
        id: impl Fn(&[u8]) -> Option<u64>,
        bad_id: &'static str,
    ) -> Result<(), Error> {
        while let [option, value, rest @ ..] = args {
            args = rest;
            let option = option.to_ascii_lowercase();
            let (name, wanted) = option.strip_prefix(b"not-").map_or((&option[..], true), |name| (name, false));
            let condition = match name {
                b"skipme" if wanted => {
                    self.skip = match value.to_ascii_lowercase().as_slice() {
                        b"yes" => Some(context.me),
                        b"no" => None,
                        _ => return Err(Error::Syntax),
                    };
                    continue;
                }
                b"id" => {
                    let first = id(value).ok_or(Error::new(bad_id))?;
                    let ids: Vec<u64> = std::iter::once(first).chain(rest.iter().map_while(|text| id(text))).collect();
                    args = &rest[ids.len() - 1..];
                    Condition::Ids(ids)
                }
                b"maxage" if wanted => Condition::Age(seconds(value, "maxage")?),
                b"idle" if wanted => Condition::Idle(seconds(value, "idle")?),
                name => Condition::parse(name, value, wanted, context)?,
            };
            self.conditions.retain(|(old, old_wanted)| {
                *old_wanted != wanted || std::mem::discriminant(old) != std::mem::discriminant(&condition)
            });
            self.conditions.push((condition, wanted));
        }
        if args.is_empty() { Ok(()) } else { Err(Error::Syntax) }
    }

    /// Returns whether all conditions hold for this connection.
    pub fn matches(&self, client: &Seen<'_>) -> bool {
        self.skip != Some(client.id)
            && self.conditions.iter().all(|(condition, wanted)| condition.holds(client) == *wanted)
    }
}

impl Condition {
    fn parse(name: &[u8], value: &[u8], wanted: bool, context: FilterContext<'_>) -> Result<Condition, Error> {
        let (value, filter) = (value.to_vec(), |negated| if wanted { "provided" } else { negated });
        Ok(match name {
            b"type" => Condition::Kind(client_type(&value)?),
            b"addr" => Condition::Addr(value),
            b"laddr" => Condition::Laddr(value),
            b"ip" => Condition::Ip(value),
            b"user" if context.users.get(&value).is_none() => {
                return Err(Error::new(format!("ERR No such user '{}'", String::from_utf8_lossy(&value))));
            }
            b"user" => Condition::User(value),
            b"name" => Condition::Name(value),
            b"lib-name" => Condition::Library(value),
            b"lib-ver" => Condition::Version(value),
            b"db" => Condition::Db(database(&value, context.databases)?),
            b"flags" => Condition::Flags(letters(value, FLAGS, "flags", filter("NOT-FLAGS"))?),
            b"capa" => Condition::Capabilities(letters(value, CAPABILITIES, "capa", filter("NOT-CAPA"))?),
            _ => return Err(Error::Syntax),
        })
    }
}

fn seconds(text: &[u8], name: &str) -> Result<u64, Error> {
    let number = number::parse_i64(text);
    let number = number.ok_or_else(|| Error::new(format!("ERR {name} is not an integer or out of range")))?;
    let number = u64::try_from(number).ok().filter(|number| *number > 0);
    number.ok_or_else(|| Error::new(format!("ERR {name} should be greater than 0")))
}

fn database(text: &[u8], databases: usize) -> Result<Db, Error> {
    let number = number::parse_i64(text).ok_or_else(|| Error::new("ERR DB is not an integer or out of range"))?;
    Db::named(number, databases)
        .ok_or_else(|| Error::new(format!("ERR DB number should be between 0 and {}", databases - 1)))
}

/// Returns `value` if all its letters are in `known`.
fn letters(value: Vec<u8>, known: &[u8], what: &str, filter: &str) -> Result<Vec<u8>, Error> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(value);
    }
    let shown = String::from_utf8_lossy(&value);
    Err(Error::new(format!("ERR Unknown {what} found in the {filter} filter: {shown}")))
}

/// Parses the value of the TYPE filter of CLIENT LIST and CLIENT KILL.
pub(crate) fn client_type(name: &[u8]) -> Result<ClientType, Error> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientType::Normal),
        b"slave" | b"replica" => Ok(ClientType::Replica),
        b"pubsub" => Ok(ClientType::PubSub),
        b"master" | b"primary" => Ok(ClientType::Primary),
        _ => Err(Error::new(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)))),
    }
}
