//! Parses the parameters of a new filter. Parsing is as lenient as in Redis, because a Redis primary replicates these commands
//! verbatim.

use crate::exec::Exec;
use coreslot_base::double;
use coreslot_base::number::parse_i64;
use coreslot_contract::settings::BloomSettings;
use coreslot_resp::Error;
use coreslot_storage::types::bloom::{Bloom, Refusal};

/// The highest false positive rate of a new filter. Higher requested rates are clamped to this value.
const MAX_ERROR_RATE: f64 = 0.25;

/// The filter parameters given in a command. Omitted parameters default to the `bf-*` configuration directives.
#[derive(Default)]
pub struct Options {
    capacity: Option<u64>,
    error: Option<f64>,
    expansion: Option<u32>,
    is_non_scaling: bool,
    must_exist: bool,
}

impl Options {
    /// Parses the arguments of BF.RESERVE. Like Redis, ignores unknown arguments and recognizes a keyword in any argument, even
    /// in the key name.
    pub fn of_reserve(exec: &Exec<'_>, args: &[&[u8]]) -> Result<Options, Error> {
        if args.len() > 7 {
            return Err(Error::Arity("bf.reserve".into()));
        }
        let error = double::parse(args[2]).ok_or(Error::new("ERR bad error rate"))?;
        let error = valid_error(error).ok_or(Error::new("ERR error rate must be in the range (0.000000, 1.000000)"))?;
        let capacity = parse_i64(args[3]).ok_or(Error::new("ERR bad capacity"))?;
        let capacity =
            valid_capacity(exec, capacity).ok_or(Error::new("ERR capacity must be in the range [1, 1073741824]"))?;
        let find = |keyword: &[u8]| args.iter().position(|arg| arg.eq_ignore_ascii_case(keyword));
        let is_non_scaling = find(b"NONSCALING").is_some() || forbids_scaling(exec);
        let mut expansion = None;
        if let Some(at) = find(b"EXPANSION") {
            let factor = args.get(at + 1).ok_or(Error::new("ERR no expansion"))?;
            let factor = parse_i64(factor).ok_or(Error::new("ERR bad expansion"))?;
            if is_non_scaling && factor != 0 {
                return Err(Error::new("Nonscaling filters cannot expand"));
            }
            expansion =
                Some(valid_expansion(exec, factor).ok_or(Error::new("ERR expansion must be in the range [0, 32768]"))?);
        }
        Ok(Options { capacity: Some(capacity), error: Some(error), expansion, is_non_scaling, must_exist: false })
    }

    /// Parses the arguments of BF.INSERT. Returns the options and the index of the first item in `args`. Like Redis, checks only
    /// the letters that are needed to distinguish the keywords.
    pub fn of_insert(exec: &Exec<'_>, args: &[&[u8]]) -> Result<(Options, usize), Error> {
        let (mut options, mut rest) = (Options::default(), args[2..].iter());
        let mut next = || rest.next().copied().ok_or_else(|| Error::Arity("bf.insert".into()));
        loop {
            let keyword = next()?;
            match [0usize, 1, 2].map(|at| keyword.get(at).map_or(0, u8::to_ascii_uppercase)) {
                [b'I', ..] => break,
                [b'C', ..] => {
                    let capacity = parse_i64(next()?).and_then(|items| valid_capacity(exec, items));
                    options.capacity = Some(capacity.ok_or(Error::new("Bad capacity"))?)
                }
                [b'E', b'R', _] => {
                    options.error =
                        Some(double::parse(next()?).and_then(valid_error).ok_or(Error::new("Bad error rate"))?)
                }
                [b'E', ..] => {
                    let expansion = parse_i64(next()?).and_then(|factor| valid_expansion(exec, factor));
                    options.expansion = Some(expansion.ok_or(Error::new("Bad expansion"))?)
                }
                [b'N', _, b'C'] => options.must_exist = true,
                [b'N', ..] => options.is_non_scaling = true,
                _ => return Err(Error::new("Unknown argument received")),
            }
        }
        // At least one item must follow.
        next()?;
        Ok((options, args.len() - rest.len() - 1))
    }

    /// Creates the filter for a missing key.
    pub fn create(&self, exec: &Exec<'_>) -> Result<Bloom, Error> {
        if self.must_exist {
            return Err(Error::new(super::NOT_FOUND));
        }
        let defaults = &exec.settings.bloom;
        let capacity = self.capacity.unwrap_or(defaults.capacity);
        let error = self.error.unwrap_or(defaults.error_rate).min(MAX_ERROR_RATE);
        let expansion = self.expansion.unwrap_or(defaults.expansion);
        let scales = expansion > 0 && !self.is_non_scaling && !forbids_scaling(exec);
        Bloom::new(capacity, error, expansion, scales, size_limit(exec)).map_err(|refusal| match refusal {
            Refusal::TooLarge => Error::new(super::NO_MEMORY),
            _ => Error::new("ERR could not create filter"),
        })
    }
}

/// Returns the maximum size, in bytes, to which the current command may grow a filter's bitmaps.
pub fn size_limit(exec: &Exec<'_>) -> u64 {
    let limit = |bytes: u64| if bytes == 0 || exec.is_applying() { u64::MAX } else { bytes };
    limit(exec.settings.maxmemory).min(limit(exec.settings.bloom.usable_memory))
}

/// Returns whether new filters must be non-scaling. `bf-expansion-factor 0` overrides a client's EXPANSION option, but does not
/// affect commands from a primary or the AOF.
fn forbids_scaling(exec: &Exec<'_>) -> bool {
    exec.settings.bloom.expansion == 0 && !exec.is_applying()
}

fn valid_error(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then_some(rate)
}

/// The upper limits of capacity and expansion apply only to clients, because a primary's RedisBloom may predate them.
fn valid_capacity(exec: &Exec<'_>, items: i64) -> Option<u64> {
    u64::try_from(items)
        .ok()
        .filter(|items| *items > 0 && (*items <= BloomSettings::MAX_CAPACITY || exec.is_applying()))
}

fn valid_expansion(exec: &Exec<'_>, factor: i64) -> Option<u32> {
    u32::try_from(factor).ok().filter(|factor| *factor <= BloomSettings::MAX_EXPANSION || exec.is_applying())
}
