//! Compares JSON documents as values. Servers differ in member order, escapes and number formatting.

use crate::data::types::json;
use serde_json::Value;

/// The number of fraction bits and the minimum exponent of f32, f16 and bf16. Redis stores an array of floats in one of these
/// types if it can, and then prints only the digits that the type needs: 300.25 becomes 300.3.
const NARROW_FLOATS: [(i32, i32); 3] = [(23, -126), (10, -14), (7, -126)];

pub fn are_equal(one: &[u8], other: &[u8]) -> bool {
    one == other || parse(one).zip(parse(other)).is_some_and(|(one, other)| values_match(&one, &other, false))
}

fn parse(text: &[u8]) -> Option<Value> {
    // Use coreslot's parser to limit the nesting depth, because it allows one more level than serde_json's recursion limit does.
    json::parse::parse(text, None).ok()?;
    let mut parser = serde_json::Deserializer::from_slice(text);
    parser.disable_recursion_limit();
    parser.into_iter().next()?.ok()
}

fn values_match(one: &Value, other: &Value, may_be_narrow: bool) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().all(|(name, one)| other.get(name).is_some_and(|other| values_match(one, other, false)))
        }
        (Value::Array(one), Value::Array(other)) => {
            let are_floats = one.iter().chain(other).all(Value::is_f64);
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| values_match(one, other, are_floats))
        }
        _ if one.is_f64() || other.is_f64() => one.as_f64().zip(other.as_f64()).is_some_and(|(one, other)| {
            is_close(one, other) || may_be_narrow && (rounds_to(one, other) || rounds_to(other, one))
        }),
        _ => one == other,
    }
}

/// Returns whether two floats are equal, tolerating a parser's rounding error in the last bit.
fn is_close(one: f64, other: f64) -> bool {
    (one - other).abs() <= one.abs() * 2.0 * f64::EPSILON
}

fn rounds_to(printed: f64, exact: f64) -> bool {
    NARROW_FLOATS.into_iter().any(|(bits, min_exponent)| {
        let step = 2_f64.powi((printed.abs().log2().floor() as i32).max(min_exponent) - bits);
        is_close((printed / step).round_ties_even() * step, exact)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_formatting_is_ignored() {
        for (one, other, expected) in [
            (r#"{"a":1e2,"b":"\u0041"}"#, r#"{"b":"A","a":100}"#, true),
            ("[300.25]", "[300.3]", true),
            ("[0.1]", "[0.10000000149011612]", true),
            ("300.25", "300.3", false),
            ("[300.25]", "[300.5]", false),
            ("[1,2]", "[2,1]", false),
            ("9007199254740993", "9007199254740992", false),
            ("{}", r#"{"a":null}"#, false),
            ("null", "", false),
        ] {
            assert_eq!(are_equal(one.as_bytes(), other.as_bytes()), expected, "{one} and {other}");
        }
    }
}
