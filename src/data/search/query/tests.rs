//! Tests of the query language. Trees are compared in a compact notation.

use super::*;
use crate::limits::{MAX_NESTING, MAX_QUERY_LENGTH, MAX_TERMS};
use crate::schema::Schema;
use coreslot_resp::Error;

const SCHEMA: &str = "i SCHEMA t TEXT u TEXT e TEXT NOSTEM INDEXEMPTY hidden TEXT SORTABLE NOINDEX g TAG INDEXMISSING \
                      c TAG CASESENSITIVE INDEXEMPTY n NUMERIC a-b NUMERIC year NUMERIC SORTABLE NOINDEX p GEO \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

fn schema() -> Schema {
    Schema::parse(&SCHEMA.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

fn parse(dialect: u8, text: &str) -> Result<Query, Error> {
    let long = [b'x'; 1024];
    let parameters: Vec<(&[u8], &[u8])> =
        vec![(b"blob", b"abcd"), (b"five", b"5"), (b"long", &long), (b"open", b"(7"), (b"word", b"Dark Blue")];
    Query::parse(&schema(), text.as_bytes(), &Options { dialect, parameters, ..Options::default() })
}

fn show_pattern(pattern: &Pattern) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match pattern {
        Pattern::Exact(word) => text(word),
        Pattern::Prefix(word) => format!("{}*", text(word)),
        Pattern::Suffix(word) => format!("*{}", text(word)),
        Pattern::Infix(word) => format!("*{}*", text(word)),
        Pattern::Wildcard(word) => format!("w'{}'", text(word)),
        Pattern::Fuzzy(word, edits) => format!("{}%{edits}", text(word)),
    }
}

/// Writes a tree. A word is followed by `@` and its fields if it is restricted, and `=` precedes it if it is not stemmed.
fn show(node: &Node) -> String {
    let all = |children: &[Node]| children.iter().map(show).collect::<Vec<_>>().join(" ");
    let name = |field: &FieldId| String::from_utf8_lossy(&schema().fields[*field].name).into_owned();
    let text = match &node.kind {
        NodeKind::All => "all".to_owned(),
        NodeKind::Nothing => "nothing".to_owned(),
        NodeKind::And { children, proximity: None } => format!("and({})", all(children)),
        NodeKind::And { children, proximity: Some(Proximity { slop, is_ordered }) } => {
            let slop = slop.map(|slop| slop.to_string()).unwrap_or_default();
            format!("{}{slop}({})", if *is_ordered { "ordered" } else { "near" }, all(children))
        }
        NodeKind::Or(children) => format!("or({})", all(children)),
        NodeKind::Not(child) => format!("not({})", show(child)),
        NodeKind::Optional(child) => format!("optional({})", show(child)),
        NodeKind::Text { fields, pattern, is_stemmed } => {
            let mark = if matches!(pattern, Pattern::Exact(_)) && !is_stemmed { "=" } else { "" };
            let fields = if *fields == TextFields::MAX { String::new() } else { format!("@{fields:b}") };
            format!("{mark}{}{fields}", show_pattern(pattern))
        }
        NodeKind::Tags { field, patterns } => {
            format!("{}{{{}}}", name(field), patterns.iter().map(show_pattern).collect::<Vec<_>>().join("|"))
        }
        NodeKind::Range { field, min, max } => {
            let bound = |bound: &Bound<f64>| match bound {
                Bound::Included(number) => format!("{number}"),
                Bound::Excluded(number) => format!("({number}"),
                Bound::Unbounded => "_".to_owned(),
            };
            format!("{}[{} {}]", name(field), bound(min), bound(max))
        }
        NodeKind::Radius { field, longitude, latitude, meters } => {
            format!("{}[{longitude} {latitude} {meters}]", name(field))
        }
        NodeKind::Missing(field) => format!("missing({})", name(field)),
        NodeKind::Within { target, radius } => {
            let distance = String::from_utf8_lossy(target.distance_name.as_deref().unwrap_or(b"_"));
            format!("{}[within {radius} as {distance}]", name(&target.field))
        }
    };
    if node.weight == 1.0 { text } else { format!("{text}^{}", node.weight) }
}

#[track_caller]
fn check(dialects: &[u8], cases: &[(&str, &str)]) {
    for &dialect in dialects {
        for (text, expected) in cases {
            let tree = parse(dialect, text).map(|query| show(&query.filter));
            assert_eq!(tree.as_deref(), Ok(*expected), "{text} in dialect {dialect}");
        }
    }
}

#[track_caller]
fn check_errors(dialects: &[u8], cases: &[(&str, &str)]) {
    for &dialect in dialects {
        for (text, expected) in cases {
            let error = parse(dialect, text).map_or_else(|error| error.to_string(), |query| show(&query.filter));
            assert!(error.starts_with("ERR") && error.contains(expected), "{text:.80} in dialect {dialect}: {error}");
        }
    }
}

#[test]
fn words_and_patterns_are_normalized() {
    check(
        &[1, 2, 3, 4],
        &[
            ("*", "all"),
            ("", "nothing"),
            ("the", "nothing"),
            ("-the ~of", "nothing"),
            ("ÜBER, the\\-End!", "and(über the-end)"),
            ("42", "=42"),
            ("3d", "3d"),
            ("-information", "not(information)"),
            ("Sail*", "sail*"),
            ("*ing", "*ing"),
            ("*ail*", "*ail*"),
            ("s*", "nothing"),
            ("%%Cat%%", "cat%2"),
            ("%the%", "the%1"),
            ("\"Cats\"", "=cats"),
            ("@t:\"big Cats\"", "ordered0(=big@1 =cats@1)"),
            ("@t|e:cats", "cats@101"),
            ("@e:cats", "=cats@100"),
            ("@hidden:cats", "nothing"),
        ],
    );
    check(&[1], &[("\"big cats of prey\"", "ordered0(=big =cats =prey)"), ("it's x", "and(s x)")]);
    check(
        &[2],
        &[
            ("((*))", "all"),
            ("'big-cats'", "ordered0(=big =cats)"),
            ("@e:\"\"", "=@100"),
            ("w'C?t\\*'", "w'c?t\\*'"),
            ("\"big c\"*", "big c*"),
            ("$word", "dark blue"),
            ("$word*", "dark blue*"),
            ("w'$word'", "w'dark blue'"),
            ("ismissing(@g) ismissing", "and(missing(g) ismissing)"),
        ],
    );
}

#[test]
fn dialect_1_has_its_own_precedence() {
    check(
        &[1],
        &[
            ("-x y", "not(and(x y))"),
            ("-@g:{x} @n:[1 2]", "not(and(g{x} n[1 2]))"),
            ("-x -y", "and(not(x) not(y))"),
            ("~x -y ~z", "and(optional(and(x not(y))) optional(z))"),
            ("x y | z", "or(and(x y) z)"),
            ("x | y z", "or(x and(y z))"),
            ("x the y | z", "and(x or(y z))"),
            ("(x) | (y) (z)", "and(or(x y) z)"),
            ("@t:x y", "and(x@1 y@1)"),
            ("@t:x | y", "or(x@1 y@1)"),
            ("@t:x (y)", "and(x@1 y)"),
            ("@t:(x @u:y)", "and(x@1 nothing)"),
            ("x (y z)", "and(x and(y z))"),
            ("@g:{x} | y", "g{x|y}"),
        ],
    );
}

#[test]
fn dialect_2_binds_negation_and_fields_tightly() {
    check(
        &[2],
        &[
            ("-x y", "and(not(x) y)"),
            ("~x y", "and(optional(x) y)"),
            ("x y | z w", "or(and(x y) and(z w))"),
            ("@t:x y", "and(x@1 y)"),
            ("@t:x | y", "or(x@1 y)"),
            ("@t:x yy*", "and(x@1 yy*@1)"),
            ("x y z ww*", "and(x y and(z ww*))"),
            ("x (y z)", "and(x y z)"),
            ("(x y) (z w)", "and(x y and(z w))"),
            ("x | y @g:{k}", "or(x and(y g{k}))"),
            ("x | y | z @g:{k}", "and(or(x y z) g{k})"),
            ("x | y | z ismissing(@g)", "and(or(x y z) missing(g))"),
            ("x | y | @g:{k}", "or(x y g{k})"),
            ("@g:{k} | x | y | z", "or(g{k} x or(y z))"),
            ("x | (y | z)", "or(y z x)"),
            ("@t:(x y) z", "and(and(x@1 y@1) z)"),
            ("-(@t:(-x))", "x@1"),
        ],
    );
}

#[test]
fn attributes_apply_to_the_expression_before_them() {
    check(
        &[1, 2],
        &[
            ("x | y=>{$weight: 2.5}", "or(x y^2.5)"),
            ("(x y)=>{$slop: 1; $inorder: true;}", "ordered1(x y)"),
            ("(x y)=>{$slop: 1} z", "and(near1(x y) z)"),
            ("(x y)=>{$slop: -1; $phonetic: false}", "and(x y)"),
            ("@g:{x}=>{$WEIGHT: 0}", "g{x}^0"),
            ("the=>{$weight: 2} x", "x"),
        ],
    );
    check(&[2], &[("x=>{$weight: $five}", "x^5")]);
}

#[test]
fn tags_keep_their_spaces_and_escapes() {
    check(
        &[1, 2],
        &[
            ("@g:{ Red | dark\\ blue | new  york | a\\-b | 1.5 | the }", "g{red|dark blue|new york|a-b|1.5|the}"),
            ("@c:{Red|New York|Bl*}", "c{Red|New York|Bl*}"),
            ("@g:{*ee*|x*}", "g{*ee*}"),
            ("@g:{x*}", "nothing"),
        ],
    );
    check(&[2], &[("@g:{\"A-b \\\"c\"|$word|w'R?d'|a b}", "g{a-b \"c|dark blue|w'r?d'|a b}"), ("@c:{''}", "c{}")]);
}

#[test]
fn ranges_and_radii_take_all_forms_of_numbers() {
    check(
        &[1, 2],
        &[
            ("@n:[-inf (+inf]", "n[-inf (inf]"),
            ("@n:[(-1.5, 1e+3]", "n[(-1.5 1000]"),
            ("@a\\-b:[.5 1.]", "a-b[0.5 1]"),
            ("@year:[1 2]", "nothing"),
            ("@p:[-1.5 2 3 KM]", "p[-1.5 2 3000]"),
            ("@p:[0 0 1 mi]", "p[0 0 1609.34]"),
        ],
    );
    check(
        &[2],
        &[
            ("@n:[5]", "n[5 5]"),
            ("@n:[(-$five $open]", "n[(-5 (7]"),
            ("@n>3 @n <= $five", "and(n[(3 _] n[_ 5])"),
            ("@n>=-$five | @n<-inf", "or(n[-5 _] n[_ (-inf])"),
            ("@n==1 @n!=2", "and(n[1 1] not(n[2 2]))"),
        ],
    );
}

#[test]
fn unknown_fields_match_nothing_only_in_dialect_1() {
    check(&[1], &[("@z:x", "nothing"), ("@z:{x} y", "and(nothing y)"), ("@g:[1 2]", "nothing"), ("@n:x", "nothing")]);
    check_errors(
        &[2],
        &[
            ("x @z:x", "Unknown field at offset 2 near z"),
            ("@t|z:x", "Unknown field at offset 3 near z"),
            ("@n:{x}", "Expected a TAG field"),
            ("@g:[1 2]", "Expected a NUMERIC field"),
            ("@n:[1 2 3 m]", "Expected a GEO field"),
            ("@n:x", "Expected a TEXT field"),
        ],
    );
}

#[test]
fn vector_clauses_name_their_distances() {
    let nearest = |text| {
        let query = parse(2, text).unwrap();
        let Nearest { target, count } = query.nearest.unwrap();
        assert_eq!((target.field, &*target.vector), (10, b"abcd".as_slice()));
        format!("{} {count} {}", show(&query.filter), String::from_utf8_lossy(&target.distance_name.unwrap()))
    };
    assert_eq!(nearest("*=>[KNN 3 @v $blob]"), "all 3 __v_score");
    assert_eq!(nearest("(the)=>[KNN 0 @v $blob]=>{$YIELD_DISTANCE_AS: D; $EF_RUNTIME: 9}"), "all 0 D");
    assert_eq!(nearest("@t:x=>[knn $five @v $blob HYBRID_POLICY BATCHES BATCH_SIZE $five AS d]"), "x@1 5 d");

    let range = "@v:[VECTOR_RANGE $five $blob]=>{$yield_distance_as: d; $epsilon: 0.1} | @v:[VECTOR_RANGE 0 $blob]";
    check(&[2], &[(range, "or(v[within 5 as d] v[within 0 as _])")]);
    assert_eq!(parse(2, range).unwrap().distance_names, [b"d".as_slice().into()]);
}

#[test]
fn errors_say_what_is_wrong() {
    check_errors(
        &[1, 2],
        &[
            ("(x", "Syntax error at offset 2 near the end of the query"),
            ("x)", "Syntax error at offset 1 near )"),
            ("* x", "Syntax error"),
            ("x |", "Syntax error"),
            ("%%x%", "Syntax error"),
            ("\"x", "Syntax error"),
            ("@g:{}", "Syntax error"),
            ("@g:{x-y}", "Syntax error"),
            ("@n:[1 2 3]", "Syntax error"),
            ("@n:[9 1]", "Invalid numeric range"),
            ("@p:[1 2 3 yards]", "Invalid GeoFilter unit"),
            ("@p:[1 91 3 m]", "Invalid GeoFilter lat/lon"),
            ("@p:[1 2 0 m]", "Invalid GeoFilter radius"),
            ("x=>{$weight: -1}", "Invalid value (-1) for `weight`"),
            ("x=>{$colour: 1}", "Invalid attribute colour"),
            ("x=>{$phonetic: true}", "$phonetic is not supported"),
        ],
    );
    check_errors(
        &[1],
        &[
            ("(*)", "Syntax error"),
            ("@n:[1]", "Syntax error"),
            ("@g:{$word}", "parameters need DIALECT 2"),
            ("*=>[KNN 1 @v $blob]", "vector queries need DIALECT 2"),
            ("\"the end\"", "no stop word here"),
        ],
    );
    check_errors(
        &[2],
        &[
            ("@t:(@n:[1 2])", "Syntax error"),
            ("$absent", "No such parameter `absent`"),
            ("@n:[$word 1]", "Invalid numeric value (Dark Blue)"),
            ("@t:''", "Use `INDEXEMPTY` in field creation"),
            ("@g:{\"\"}", "Use `INDEXEMPTY` in field creation"),
            ("ismissing(@n)", "INDEXMISSING"),
            ("@p:[WITHIN $word]", "GEOSHAPE is not supported"),
            ("x y=>[KNN 1 @v $blob]", "write (FILTER)=>[KNN ...]"),
            ("*=>[KNN -1 @v $blob]", "a count of at most 1000000"),
            ("*=>[KNN 1 @n $blob]", "Expected a VECTOR field"),
            ("*=>[KNN 1 @v $five]", "blob size (1) does not match the field's size (4)"),
            ("*=>[KNN 1 @v $blob EF_RUNTIME 0]", "a positive integer"),
            ("*=>[KNN 1 @v $blob AS n]", "`n` already exists in schema"),
            ("*=>[KNN 1 @v $blob AS d]=>{$YIELD_DISTANCE_AS: f}", "second name"),
            ("@v:[VECTOR_RANGE 1 $blob]=>{$YIELD_DISTANCE_AS: d}=>[KNN 1 @v $blob AS d]", "another distance"),
            ("@v:[VECTOR_RANGE -1 $blob]", "negative radius"),
        ],
    );
}

#[test]
fn queries_at_a_limit_parse_and_those_past_it_do_not() {
    let nested = |open: &str, levels: usize| format!("{}x{}", open.repeat(levels), ")".repeat(levels));
    let alternatives = |count: usize| vec!["x"; count].join("|");
    for dialect in [1, 2] {
        assert!(parse(dialect, &nested("(", MAX_NESTING - 1)).is_ok());
        assert!(parse(dialect, &format!("{}x", "~".repeat(MAX_NESTING - 1))).is_ok());
        assert!(parse(dialect, &alternatives(MAX_TERMS)).is_ok());
        assert!(parse(dialect, &"'".repeat(MAX_QUERY_LENGTH * usize::from(dialect == 1))).is_ok());
    }
    // Here the tree is deeper than the parser's stack.
    let alternating = format!("{}x{}", "(".repeat(200), " y|z)".repeat(200));
    check_errors(&[2], &[(&alternating, "limited to 256 levels")]);
    check_errors(
        &[1, 2],
        &[
            (&nested("(", MAX_NESTING), "limited to 256 levels"),
            (&"-".repeat(100_000), "limited to 256 levels"),
            (&alternatives(MAX_TERMS + 1), "limited to 8192 terms"),
            (&format!("@g:{{{}}}", alternatives(MAX_TERMS + 1)), "limited to 8192 terms"),
            (&format!("\"{}\"", "x ".repeat(MAX_TERMS + 1)), "limited to 8192 terms"),
            (&" ".repeat(MAX_QUERY_LENGTH + 1), "limited to 262144 bytes"),
            (&format!("%{}%", "x".repeat(257)), "limited to 256 bytes"),
        ],
    );
    check_errors(&[1], &[(&"@t:".repeat(1000), "limited to 256 levels")]);
    check_errors(
        &[2],
        &[
            (&"$long|".repeat(256), "limited to 262144 bytes"),
            (&"@v:[VECTOR_RANGE 1 $blob] ".repeat(17), "limited to 16 vector clauses"),
        ],
    );
}
