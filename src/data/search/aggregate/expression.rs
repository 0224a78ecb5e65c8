//! The expressions of `APPLY` and `FILTER`. An operation on a value of the wrong type gives null.

use super::functions::Function;
use super::value::Value;
use crate::args::{error, is, parse_number, shown};
use crate::limits::{MAX_COMPUTED_BYTES, MAX_NESTING, MAX_QUERY_LENGTH, MAX_TERMS};
use coreslot_resp::Error;
use std::cmp::Ordering;

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Or,
    And,
    Compare(fn(Option<Ordering>) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// The precedence of `!`, and of a sign.
const NOT: u8 = 3;
const SIGN: u8 = 7;

/// Each operator, with its precedence on the left and on the right. One precedes those that it starts with.
const OPERATORS: [(&str, u8, u8, Operator); 14] = [
    ("||", 1, 2, Operator::Or),
    ("&&", 2, 3, Operator::And),
    ("==", 4, 5, Operator::Compare(|order| order.is_some_and(Ordering::is_eq))),
    ("!=", 4, 5, Operator::Compare(|order| order.is_none_or(Ordering::is_ne))),
    ("<=", 4, 5, Operator::Compare(|order| order.is_some_and(Ordering::is_le))),
    (">=", 4, 5, Operator::Compare(|order| order.is_some_and(Ordering::is_ge))),
    ("<", 4, 5, Operator::Compare(|order| order.is_some_and(Ordering::is_lt))),
    (">", 4, 5, Operator::Compare(|order| order.is_some_and(Ordering::is_gt))),
    ("+", 5, 6, Operator::Arithmetic(|a, b| a + b)),
    ("-", 5, 6, Operator::Arithmetic(|a, b| a - b)),
    ("*", 6, 7, Operator::Arithmetic(|a, b| a * b)),
    ("/", 6, 7, Operator::Arithmetic(|a, b| a / b)),
    ("%", 6, 7, Operator::Arithmetic(|a, b| a % b)),
    ("^", 8, 7, Operator::Arithmetic(f64::powf)),
];

pub(super) enum Expression {
    Literal(Value),
    Column(usize),
    Not(Box<Expression>),
    Binary(Operator, Box<[Expression; 2]>),
    Call(Function, Vec<Expression>),
}

/// The work of one row's expressions, in bytes that they have handled.
#[derive(Default)]
pub(super) struct Work(pub usize);

impl Work {
    pub fn add(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 = self.0.saturating_add(bytes);
        if self.0 > MAX_COMPUTED_BYTES {
            return Err(error(format_args!("The steps of one row are limited to {} MiB", MAX_COMPUTED_BYTES >> 20)));
        }
        Ok(())
    }
}

impl Expression {
    pub fn evaluate(&self, row: &[Value], work: &mut Work) -> Result<Value, Error> {
        let value = match self {
            Expression::Literal(value) => value.clone(),
            Expression::Column(column) => Value::of_column(row, *column).clone(),
            Expression::Not(operand) => Value::from(!operand.evaluate(row, work)?.is_true()),
            Expression::Binary(operator, operands) => {
                let [left, right] = &**operands;
                let left = left.evaluate(row, work)?;
                match operator {
                    Operator::Or => Value::from(left.is_true() || right.evaluate(row, work)?.is_true()),
                    Operator::And => Value::from(left.is_true() && right.evaluate(row, work)?.is_true()),
                    Operator::Compare(holds) => Value::from(holds(left.compare(&right.evaluate(row, work)?))),
                    Operator::Arithmetic(apply) => {
                        let numbers = left.number().zip(right.evaluate(row, work)?.number());
                        numbers.map_or(Value::Null, |(left, right)| Value::Number(apply(left, right)))
                    }
                }
            }
            Expression::Call(function, arguments) => {
                let arguments: Vec<_> = arguments.iter().map(|it| it.evaluate(row, work)).collect::<Result<_, _>>()?;
                function.call(&arguments).unwrap_or(Value::Null)
            }
        };
        work.add(value.bytes())?;
        Ok(value)
    }
}

/// What the names in an expression stand for.
pub(super) trait Names {
    fn column(&mut self, name: &[u8]) -> Result<usize, Error>;
    fn parameter(&self, name: &[u8]) -> Option<&[u8]>;
}

/// The size of a command's expressions so far.
#[derive(Default)]
pub(super) struct Size {
    bytes: usize,
    operands: usize,
}

impl Size {
    fn add(&mut self, bytes: usize, operands: usize) -> Result<(), Error> {
        (self.bytes, self.operands) = (self.bytes + bytes, self.operands + operands);
        if self.bytes > MAX_QUERY_LENGTH || self.operands > MAX_TERMS {
            let limits = format_args!("{MAX_QUERY_LENGTH} bytes and {MAX_TERMS} operands");
            return Err(error(format_args!("The expressions of a command are limited to {limits}")));
        }
        Ok(())
    }
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    names: &'a mut dyn Names,
    size: &'a mut Size,
}

/// An expression and the height of its tree, which its evaluation recurses through.
type Tree = (Expression, usize);

pub(super) fn parse(text: &[u8], names: &mut dyn Names, size: &mut Size) -> Result<Expression, Error> {
    size.add(text.len(), 0)?;
    let mut parser = Parser { text, rest: text, names, size };
    let (expression, _) = parser.expression(0, 0)?;
    if parser.rest.trim_ascii().is_empty() { Ok(expression) } else { Err(parser.syntax_error()) }
}

fn checked_depth(depth: usize) -> Result<usize, Error> {
    if depth > MAX_NESTING {
        return Err(error(format_args!("An expression is limited to {MAX_NESTING} levels. Use several steps")));
    }
    Ok(depth)
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

impl Parser<'_> {
    fn syntax_error(&self) -> Error {
        let offset = self.text.len() - self.rest.len();
        error(format_args!("Syntax error at offset {offset} of the expression `{}`", shown(self.text)))
    }

    fn accept(&mut self, symbol: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(symbol.as_bytes()).inspect(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Error> {
        if self.accept(symbol) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Reads bytes while they are `wanted` or follow a backslash.
    fn unescaped(&mut self, wanted: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut text = Vec::new();
        loop {
            self.rest = match self.rest {
                [b'\\', byte, rest @ ..] if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() => {
                    text.push(*byte);
                    rest
                }
                [byte, rest @ ..] if wanted(*byte) => {
                    text.push(*byte);
                    rest
                }
                _ => return text,
            };
        }
    }

    /// Reads operands, and the operators between them that have at least this precedence.
    fn expression(&mut self, precedence: u8, depth: usize) -> Result<Tree, Error> {
        let depth = checked_depth(depth + 1)?;
        let (mut left, mut height) = self.operand(depth)?;
        while let Some((_, _, right_precedence, operator)) =
            OPERATORS.iter().find(|(symbol, own, ..)| *own >= precedence && self.accept(symbol))
        {
            let (right, right_height) = self.expression(*right_precedence, depth)?;
            height = checked_depth(1 + height.max(right_height))?;
            left = Expression::Binary(*operator, Box::new([left, right]));
        }
        Ok((left, height))
    }

    fn operand(&mut self, depth: usize) -> Result<Tree, Error> {
        self.size.add(0, 1)?;
        if self.accept("(") {
            let tree = self.expression(0, depth)?;
            self.expect(")")?;
            return Ok(tree);
        }
        if self.accept("!") {
            let (operand, height) = self.expression(NOT, depth)?;
            return Ok((Expression::Not(Box::new(operand)), height + 1));
        }
        for (symbol, factor) in [("-", -1.0), ("+", 1.0)] {
            if self.accept(symbol) {
                let (operand, height) = self.expression(SIGN, depth)?;
                let operands = Box::new([Expression::Literal(Value::Number(factor)), operand]);
                return Ok((Expression::Binary(Operator::Arithmetic(|a, b| a * b), operands), height + 1));
            }
        }
        if !self.rest.first().is_some_and(u8::is_ascii_alphabetic) {
            return Ok((self.leaf()?, 1));
        }
        let name = self.unescaped(is_name_byte);
        if self.accept("(") {
            return self.call(&name, depth);
        }
        match &name {
            name if is(name, "inf") => Ok((Expression::Literal(Value::Number(f64::INFINITY)), 1)),
            name if is(name, "null") => Ok((Expression::Literal(Value::Null), 1)),
            name => Err(error(format_args!("Unknown symbol `{}`: write a property with @, or quote it", shown(name)))),
        }
    }

    /// Reads a property, parameter, string or number.
    #[inline(never)]
    fn leaf(&mut self) -> Result<Expression, Error> {
        if self.accept("@") {
            let name = self.unescaped(is_name_byte);
            return self.names.column(&name).map(Expression::Column);
        }
        if self.accept("$") {
            let name = self.unescaped(is_name_byte);
            let value = self.names.parameter(&name);
            let value = value.ok_or_else(|| error(format_args!("No such parameter `{}`", shown(&name))))?;
            self.size.add(value.len(), 0)?;
            return Ok(Expression::Literal(value.into()));
        }
        for quote in ["\"", "'"] {
            if self.accept(quote) {
                let text = self.unescaped(|byte| [byte] != quote.as_bytes());
                self.expect(quote)?;
                return Ok(Expression::Literal(text[..].into()));
            }
        }
        let is_part = |at: &usize| match self.rest[*at] {
            b'+' | b'-' => *at > 0 && self.rest[*at - 1].eq_ignore_ascii_case(&b'e'),
            byte => byte.is_ascii_digit() || b".eE".contains(&byte),
        };
        let (digits, rest) = self.rest.split_at((0..self.rest.len()).take_while(is_part).count());
        let number = parse_number(digits).ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(Expression::Literal(Value::Number(number)))
    }

    fn call(&mut self, name: &[u8], depth: usize) -> Result<Tree, Error> {
        let (mut arguments, mut height) = (Vec::new(), 0);
        while !self.accept(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            let (argument, own_height) = self.expression(0, depth)?;
            arguments.push(argument);
            height = height.max(own_height);
        }
        Ok((Expression::Call(Function::named(name, arguments.len())?, arguments), checked_depth(height + 1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// `@n` is 7, `@t` is a text, and any other property is missing.
    struct Sample;

    impl Names for Sample {
        fn column(&mut self, name: &[u8]) -> Result<usize, Error> {
            Ok([b"n", b"t"].iter().position(|known| *known == name).unwrap_or(2))
        }

        fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
            (name == b"p").then_some(b"3")
        }
    }

    fn evaluate(text: &str) -> String {
        let row = [Value::Number(7.0), "Été, b ,,c".as_bytes().into()];
        let parsed = parse(text.as_bytes(), &mut Sample, &mut Size::default());
        match parsed.and_then(|expression| expression.evaluate(&row, &mut Work::default())) {
            Ok(value) => {
                let text = |it: &Value| String::from_utf8_lossy(&it.text().unwrap_or(b"null".into())).into_owned();
                Vec::from_iter(value.elements().iter().map(text)).join("|")
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn expressions_have_these_values() {
        for (text, value) in [
            ("1 + 2*3 - 4/8", "6.5"),
            ("10-2-3", "5"),
            ("2^3^2", "512"),
            ("-2^2 + 2^-1", "-3.5"),
            ("1e-3*@n % 4", "0.007"),
            ("1/3", "0.333333333333"),
            ("2^62", "4611686018427387904"),
            ("0/0", "nan"),
            ("-inf", "-inf"),
            ("@n > 5 && @n <= '7' || 0", "1"),
            ("!@n == 4", "1"),
            ("@n*$p", "21"),
            ("'10' < '9'", "1"),
            ("10 < '9'", "0"),
            ("@x + 1", "null"),
            ("@t * 2", "null"),
            ("@x < 1 || @x >= 1", "0"),
            ("@x != 1 && @x == NULL", "1"),
            ("case(exists(@x), @x, 'no\\'ne')", "no'ne"),
            ("upper(@t)", "ÉTÉ, B ,,C"),
            ("split(lower(@t))", "été|b|c"),
            ("split('a;b.', ';', '.')", "a|b"),
            ("substr('hello', -2, -1)", "lo"),
            ("substr('hello', 1, 99)", "ello"),
            ("substr('hello', 9, 1)", ""),
            ("contains('aaa', 'aa') + contains('ab', '')", "5"),
            ("format('%s%% of %s', @n, @x)", "7% of (null)"),
            ("format('%d', 1)", "null"),
            ("to_number('1.5') + strlen(to_str(10))", "3.5"),
            ("timefmt(1700000000)", "2023-11-14T22:13:20Z"),
            ("timefmt(month(1700000000), '%F %T')", "2023-11-01 00:00:00"),
            ("parsetime('2023-11-14', '%F') == day(1700000000)", "1"),
            ("parsetime('2023-11-14T22:13:20Z', '%FT%TZ')", "1700000000"),
            ("format('%s %s %s', dayofweek(0), dayofyear(86400), monthofyear(0))", "4 1 0"),
            ("year(1e30)", "null"),
            ("floor(geodistance('13.361389,38.115556', 15.087269, 37.502669))", "166274"),
        ] {
            assert_eq!(evaluate(text), value, "{text}");
        }
    }

    #[test]
    fn invalid_and_large_expressions_are_errors() {
        for (text, cause) in [
            ("1 +".into(), "Syntax error at offset 3"),
            ("'a".into(), "Syntax error"),
            ("n".into(), "Unknown symbol"),
            ("none(1)".into(), "Unknown function"),
            ("abs(1, 2)".into(), "takes 1"),
            ("$q".into(), "No such parameter"),
            ("(".repeat(100_000), "256 levels"),
            ("1+".repeat(300) + "1", "256 levels"),
            (format!("format({}1)", "1,".repeat(9000)), "8192 operands"),
        ] {
            assert!(evaluate(&text).contains(cause), "{cause}");
        }
    }

    proptest! {
        #[test]
        fn any_expression_has_a_value_or_an_error(
            text in r#"([-+*/%^!<>=&|(),'"\\ ]|@[ntx]|[0-9.e]|inf|(substr|format|split|timefmt|month|geodistance)\(){0,12}"#
        ) {
            let value = evaluate(&text);
            prop_assert_eq!(evaluate(&text), value);
        }
    }
}
