//! The arguments of MIGRATE.

use coreslot_base::number::parse_i64;
use coreslot_command::spec::options::{MigrateOption, Parsed};
use coreslot_resp::Error;
use coreslot_slot::Slot;

/// Used when the given timeout is not positive.
const DEFAULT_TIMEOUT_MS: u64 = 1000;

/// Parsed MIGRATE arguments.
pub(super) struct MigrateArgs {
    /// The target's host and port. The port is 0 if the argument is not a valid port number.
    pub target: (String, u16),
    /// The timeout for connecting, for each send and for each reply.
    pub timeout_ms: u64,
    pub db: i64,
    pub copy: bool,
    pub replace: bool,
    /// The arguments of AUTH, or empty to skip it.
    pub auth: Vec<Vec<u8>>,
    pub keys: Vec<Vec<u8>>,
}

impl MigrateArgs {
    pub fn parse(args: &[&[u8]]) -> Result<MigrateArgs, Error> {
        let [_, host, port, key, db, timeout, ..] = args else { return Err(Error::Arity("migrate".into())) };
        let port = std::str::from_utf8(port).ok().and_then(|port| port.parse().ok()).unwrap_or(0);
        let mut result = MigrateArgs {
            target: (String::from_utf8_lossy(host).into_owned(), port),
            timeout_ms: DEFAULT_TIMEOUT_MS,
            db: 0,
            copy: false,
            replace: false,
            auth: Vec::new(),
            keys: vec![key.to_vec()],
        };
        result.read_options(args, key)?;
        if let Ok(timeout @ 1..) = u64::try_from(parse_i64(timeout).ok_or(Error::NotAnInteger)?) {
            result.timeout_ms = timeout;
        }
        result.db = parse_i64(db).ok_or(Error::NotAnInteger)?;
        Ok(result)
    }

    fn read_options(&mut self, args: &[&[u8]], key: &[u8]) -> Result<(), Error> {
        for parsed in MigrateOption::scan(args) {
            let Parsed { option, values, .. } = parsed?;
            let values = values.iter().map(|value| value.to_vec());
            match option {
                MigrateOption::Copy => self.copy = true,
                MigrateOption::Replace => self.replace = true,
                MigrateOption::Auth | MigrateOption::Auth2 => self.auth = values.collect(),
                MigrateOption::Keys if key.is_empty() => self.keys = values.collect(),
                MigrateOption::Keys => {
                    return Err(Error::new(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
            }
        }
        Ok(())
    }

    pub fn slots(&self) -> Vec<Slot> {
        self.keys.iter().map(|key| Slot::of_key(key)).collect()
    }
}
