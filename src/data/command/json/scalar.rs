//! The commands that change numbers, strings and booleans.

use super::get::write_number;
use super::write::{Rules, Update, value_at, write_length};
use super::{Done, NOT_A_STRING, parse_value};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Proto};
use coreslot_storage::types::json::path::is_legacy;
use coreslot_storage::types::json::scalar::Number;
use coreslot_storage::types::json::{Edit, Node};
use smallvec::SmallVec;

/// The integer and floating-point versions of an arithmetic operation. The integer version returns `None` if it cannot produce an
/// `i64`, for example on overflow.
type Operation = (fn(i64, i64) -> Option<i64>, fn(f64, f64) -> f64);

/// `JSON.NUMINCRBY key path number`
pub fn numincrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    arithmetic(exec, args, "json.numincrby", (i64::checked_add, |a, b| a + b))
}

/// `JSON.NUMMULTBY key path number`
pub fn nummultby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    // Valkey multiplies as floats.
    let on_integers = if exec.is_from_valkey() { |_, _| None } else { i64::checked_mul };
    arithmetic(exec, args, "json.nummultby", (on_integers, |a, b| a * b))
}

/// `JSON.NUMPOWBY key path number`
pub fn numpowby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    arithmetic(exec, args, "json.numpowby", (|a, b| a.checked_pow(b.try_into().ok()?), f64::powf))
}

fn calculate(left: Number, right: Number, (on_integers, on_floats): Operation, rules: Rules) -> Done<Number> {
    if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
        match on_integers(left, right) {
            Some(result) => return Ok(Number::Integer(result)),
            None if rules.is_valkey() => {}
            None => return Err(Error::new("ERR numeric overflow")),
        }
    }
    match on_floats(left.to_f64(), right.to_f64()) {
        result if !result.is_finite() => Err(Error::new("ERR result is not a number")),
        // Valkey stores a result that has no fractional part as an integer.
        result if rules.is_valkey() && result.fract() == 0.0 && result.abs() < i64::MAX as f64 => {
            Ok(Number::Integer(result as i64))
        }
        result => Ok(Number::Float(result)),
    }
}

fn arithmetic(exec: &mut Exec<'_>, args: &[&[u8]], event: &'static str, operation: Operation) -> Done {
    let parse = || parse_value(args[3], None)?.node().as_number().ok_or_else(|| Error::new("bad input number"));
    // As in Redis, an invalid operand is an error only if the path matches a number.
    let (operand, rules) = (parse_i64(args[3]).map_or_else(parse, |value| Ok(Number::Integer(value))), Rules::of(exec));
    let results = Update::new(event, args).run(exec, &|json, address| {
        let Some(old) = value_at(json, address).as_number() else { return Ok(None) };
        let new = calculate(old, operand.clone()?, operation, rules)?;
        new.with_text(|text| json.edit(address, &Edit::Replace(Node::Text(text))));
        Ok(Some(new))
    })?;
    if exec.reply.proto() == Proto::Resp3 {
        exec.reply.array(results.all.len());
        results.all.iter().for_each(|number| write_number(&mut exec.reply, *number));
    } else if is_legacy(args[2]) {
        let no_match = "ERR Path does not exist or does not contains a number";
        results.reply(&mut exec.reply, no_match, |reply, number| number.with_text(|text| reply.bulk(text)))?;
    } else {
        let mut array = SmallVec::<[u8; 32]>::from_slice(b"[");
        for number in &results.all {
            if array.len() > 1 {
                array.push(b',');
            }
            match number {
                Some(number) => number.with_text(|text| array.extend_from_slice(text)),
                None => array.extend_from_slice(b"null"),
            }
        }
        array.push(b']');
        exec.reply.bulk(&array);
    }
    Ok(())
}

/// `JSON.STRAPPEND key [path] string`
pub fn strappend(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (head, rest) = args.split_at(if args.len() > 3 { 3 } else { 2 });
    let suffix = parse_value(rest[0], None);
    let results =
        Update { growth: rest[0].len(), ..Update::new("json.strappend", head) }.run(exec, &|json, address| {
            let Node::Text([old @ .., b'"']) = value_at(json, address) else { return Ok(None) };
            let Node::Text([b'"', suffix @ ..]) = suffix.as_ref().map_err(Error::clone)?.node() else {
                return Err(Error::new(NOT_A_STRING));
            };
            let new = [old, suffix].concat();
            json.edit(address, &Edit::Replace(Node::Text(&new)));
            Ok(json.string_len_at(address, Node::Text(&new)))
        })?;
    results.reply(&mut exec.reply, "ERR Path does not exist or not a string", write_length)
}

/// `JSON.TOGGLE key path`
pub fn toggle(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let text = |value: bool| if value { &b"true"[..] } else { b"false" };
    let update = Update::new("json.toggle", args);
    let is_legacy = is_legacy(update.path);
    let results = update.run(exec, &|json, address| {
        let new = value_at(json, address).as_bool().map(|old| !old);
        Ok(new.inspect(|new| json.edit(address, &Edit::Replace(Node::Text(text(*new))))))
    })?;
    results.reply(&mut exec.reply, "ERR Path does not exist or not a bool", |reply, new| {
        if is_legacy { reply.bulk(text(*new)) } else { reply.int((*new).into()) }
    })
}
