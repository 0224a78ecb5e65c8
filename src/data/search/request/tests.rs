//! Tests of the options of FT.SEARCH.

use super::*;
use crate::query::{Pattern, Proximity};
use proptest::prelude::*;
use std::ops::Bound;

fn split(text: &str) -> Vec<&[u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

fn parse(args: &str) -> Result<Request, Error> {
    let schema = "i LANGUAGE german SCHEMA t TEXT u TEXT n NUMERIC p GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 \
                  DISTANCE_METRIC L2";
    Request::parse(&Schema::parse(&split(schema)).unwrap(), &split(args))
}

fn word(fields: u128, text: &str, is_stemmed: bool) -> NodeKind {
    NodeKind::Text { fields, pattern: Pattern::Exact(text.as_bytes().into()), is_stemmed }
}

#[test]
fn defaults_are_those_of_redis() {
    let request = parse("*").unwrap();
    assert_eq!((request.dialect, request.offset, request.limit), (1, 0, 10));
    assert_eq!(request.language.name(), "german");
    assert_eq!(request.content, Content::Whole);
    assert_eq!(request.scorer, Scorer::Bm25Std(Scale::Raw));
    assert_eq!((request.sort, request.keys, request.timeout_ms), (None, None, None));
}

#[test]
fn options_are_read_in_any_order_and_case() {
    let request = parse(
        "* limit 5 20 withscores SORTBY n desc INKEYS 2 a b TIMEOUT 7 SCORER TFIDF.DOCNORM LANGUAGE French WITHSORTKEYS \
         WITHOUTCOUNT WITHPAYLOADS DIALECT 4",
    )
    .unwrap();
    assert_eq!((request.dialect, request.offset, request.limit), (4, 5, 20));
    assert!(request.with_scores && request.with_sort_keys && request.with_payloads);
    assert_eq!(request.sort, Some(Sort { name: b"n".as_slice().into(), is_descending: true }));
    assert_eq!(request.keys, Some(vec![b"a".as_slice().into(), b"b".as_slice().into()]));
    assert_eq!(request.timeout_ms, Some(7));
    assert_eq!(request.scorer, Scorer::TfIdfDocNorm);
    assert_eq!(request.language.name(), "french");
    assert_eq!(parse("* TIMEOUT 0").unwrap().timeout_ms, None);
}

#[test]
fn return_renames_fields_and_drops_repeats() {
    let returned =
        |source: &str, name: &str| Returned { source: source.as_bytes().into(), name: name.as_bytes().into() };
    let content = |args| parse(args).unwrap().content;
    assert_eq!(content("* RETURN 6 t $.a AS b t b"), Content::Fields(vec![returned("t", "t"), returned("$.a", "b")]));
    assert_eq!(content("* RETURN 0"), Content::Nothing);
    assert_eq!(content("* NOCONTENT RETURN 1 t"), Content::Nothing);
}

#[test]
fn options_change_the_words_of_the_query() {
    let kind = |args| parse(args).unwrap().query.filter.kind;
    assert_eq!(kind("cats VERBATIM"), word(u128::MAX, "cats", false));
    assert_eq!(kind("the"), NodeKind::Nothing);
    assert_eq!(kind("the NOSTOPWORDS"), word(u128::MAX, "the", true));
    assert_eq!(kind("cats INFIELDS 2 u absent"), word(0b10, "cats", true));
    assert_eq!(kind("@t:cats INFIELDS 1 u"), NodeKind::Nothing);
    let NodeKind::And { proximity, .. } = kind("x,y SLOP 2 INORDER") else { panic!("not an intersection") };
    assert_eq!(proximity, Some(Proximity { slop: Some(2), is_ordered: true }));
}

#[test]
fn filters_are_intersected_with_the_query() {
    let kind = |args| parse(args).unwrap().query.filter.kind;
    let range = NodeKind::Range { field: 2, min: Bound::Excluded(1.0), max: Bound::Included(f64::INFINITY) };
    let radius = NodeKind::Radius { field: 3, longitude: 1.0, latitude: -2.0, meters: 3000.0 };
    assert_eq!(kind("* FILTER n (1 +inf"), range);
    let NodeKind::And { children, .. } = kind("cat FILTER n (1 +inf GEOFILTER p 1 -2 3 km") else {
        panic!("not joined")
    };
    let kinds: Vec<NodeKind> = children.into_iter().map(|child| child.kind).collect();
    assert_eq!(kinds, [radius, range, word(u128::MAX, "cat", true)]);
    assert_eq!(kind("* FILTER absent 1 2"), NodeKind::Nothing);
}

#[test]
fn sortby_accepts_a_distance() {
    assert!(parse("*=>[KNN\t1\t@v\t$b] PARAMS 2 b abcd DIALECT 2 SORTBY __v_score").is_ok());
    assert!(parse("*=>[KNN\t1\t@v\t$b\tAS\td] PARAMS 2 b abcd DIALECT 2 SORTBY __v_score").is_err());
}

#[test]
fn errors_say_what_is_wrong() {
    let repeated = format!("*{}", " VERBATIM".repeat(MAX_OPTIONS + 1));
    for (args, expected) in [
        ("* LIMIT 0", "Bad arguments for LIMIT: an argument is missing"),
        ("* LIMIT -1 5", "expected a non-negative integer, but got `-1`"),
        ("* LIMIT 5 0", "needs an offset of 0"),
        ("* LIMIT 0 1000001", "LIMIT exceeds maximum of 1000000"),
        ("* SORTBY absent", "Property `absent` not loaded nor in schema"),
        ("* SORTBY n SORTBY t", "only one SORTBY"),
        ("* DIALECT 5", "expected 1, 2, 3 or 4"),
        ("* RETURN 3 t", "the count is 3, but only 1 arguments follow"),
        ("* RETURN 2 t AS", "an argument is missing"),
        ("* INKEYS 16385", "INKEYS is limited to 16384"),
        ("* PARAMS 3 a b c", "pairs of a name and a value"),
        ("* PARAMS 4 a 1 a 2", "Duplicate parameter `a`"),
        ("* FILTER n 1", "FILTER needs a field"),
        ("* FILTER t 1 2 DIALECT 2", "no NUMERIC field `t`"),
        ("* GEOFILTER p 1 2 3 yards", "Invalid GeoFilter unit"),
        ("* SCORER BM26", "`BM26` is not supported"),
        ("* HIGHLIGHT", "HIGHLIGHT is not supported"),
        ("* WITHSCORES EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("* EXPANDER SYNONYM", "EXPANDER SYNONYM is not supported"),
        ("* LANGUAGE chinese", "LANGUAGE chinese is not supported"),
        ("* COLOUR", "Unknown argument `COLOUR`"),
        (&repeated, "limited to 256 options"),
    ] {
        let error = parse(args).unwrap_err().to_string();
        assert!(error.contains(expected), "{args}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 2000 }, ..Default::default() })]

    #[test]
    fn any_input_parses_consistently(bytes in prop::collection::vec(prop_oneof![1 => 0..0x80_u8, 6 => 0x80_u8..], 0..9)) {
        checks::parses_consistently(&bytes);
    }
}
