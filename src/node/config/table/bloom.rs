//! The defaults of new Bloom filters. Names and bounds follow Redis 8.8.

use crate::config::directive::{Directive, number, text};
use crate::config::value::Value;
use coreslot_base::double;
use coreslot_contract::settings::BloomSettings;

pub(super) const ROWS: &[Directive] = &[
    text("bf-error-rate", "0.01", "Default false positive rate of a Bloom filter; rates above 0.25 count as 0.25.")
        .check(error_rate),
    number("bf-initial-size", 1, BloomSettings::MAX_CAPACITY as i128, "100", "Default capacity of a Bloom filter."),
    number(
        "bf-expansion-factor",
        0,
        BloomSettings::MAX_EXPANSION as i128,
        "2",
        "Default growth factor of a full Bloom filter; 0 makes all new filters non-scaling.",
    ),
];

fn error_rate(value: &Value) -> Result<(), &'static str> {
    match double::parse(value.bytes()) {
        Some(rate) if rate > 0.0 && rate < 1.0 => Ok(()),
        Some(_) => Err("Value for `bf-error-rate` must be in the range (0.000000, 1.000000)"),
        None => Err("Invalid value for `bf-error-rate`"),
    }
}
