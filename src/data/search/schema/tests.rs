//! Tests of definitions: parsing, writing, and reading Redis's records.

use super::*;
use coreslot_resp::{Error, Proto, Reply};
use proptest::prelude::*;

fn split(text: &str) -> Vec<&[u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

fn parse(text: &str) -> Result<Schema, Error> {
    Schema::parse(&split(text))
}

fn canonical(schema: &Schema) -> String {
    String::from_utf8(schema.to_args().join(&b' ')).unwrap()
}

fn text_fields(range: std::ops::Range<usize>) -> String {
    range.map(|number| format!(" f{number} TEXT")).collect()
}

#[test]
fn defaults_depend_on_the_key_type() {
    assert_eq!(
        canonical(&parse("i schema t text sortable g tag n numeric sortable").unwrap()),
        "i ON HASH PREFIX 1  LANGUAGE english SCORE 1.0 SCHEMA t AS t TEXT WEIGHT 1.0 SORTABLE g AS g TAG SEPARATOR , \
         n AS n NUMERIC SORTABLE UNF"
    );
    assert_eq!(
        canonical(&parse("i ON json SCHEMA $.t AS t TEXT SORTABLE $.g[*] TAG").unwrap()),
        "i ON JSON PREFIX 1  LANGUAGE english SCORE 1.0 SCHEMA $.t AS t TEXT WEIGHT 1.0 SORTABLE UNF $.g[*] AS $.g[*] TAG"
    );
}

#[test]
fn every_option_is_kept() {
    let schema = parse(
        "i SKIPINITIALSCAN NOOFFSETS NOFREQS MAXTEXTFIELDS INDEXALL enable TEMPORARY 60 STOPWORDS 3 Zu ab zu SCORE 0.25 \
         SCORE_FIELD s LANGUAGE German PREFIX 2 a: b: SCHEMA t TEXT INDEXMISSING NOSTEM WEIGHT 0.1 INDEXEMPTY \
         g TAG CASESENSITIVE WITHSUFFIXTRIE SEPARATOR | NOINDEX SORTABLE p GEO \
         v VECTOR HNSW 10 DIM 3 M 8 INITIAL_CAP 9 TYPE bfloat16 DISTANCE_METRIC ip INDEXMISSING",
    )
    .unwrap();
    assert_eq!(
        canonical(&schema),
        "i ON HASH PREFIX 2 a: b: LANGUAGE german SCORE 0.25 SCORE_FIELD s STOPWORDS 2 ab zu TEMPORARY 60 INDEXALL ENABLE \
         NOFREQS NOOFFSETS NOHL MAXTEXTFIELDS SKIPINITIALSCAN SCHEMA t AS t TEXT WEIGHT 0.1 NOSTEM INDEXEMPTY \
         INDEXMISSING g AS g TAG SEPARATOR | CASESENSITIVE WITHSUFFIXTRIE SORTABLE UNF NOINDEX p AS p GEO v AS v VECTOR \
         HNSW 14 M 8 EF_CONSTRUCTION 200 EF_RUNTIME 10 EPSILON 0.01 TYPE BFLOAT16 DIM 3 DISTANCE_METRIC IP INDEXMISSING"
    );
    assert_eq!(parse(&canonical(&schema)), Ok(schema));
}

#[test]
fn errors_say_what_is_wrong() {
    let too_many_texts = format!("i SCHEMA{}", text_fields(0..129));
    let too_many = format!("i SCHEMA{}", text_fields(0..1025).replace("TEXT", "TAG"));
    let too_long = format!("i SCHEMA {} TAG", "x".repeat(4097));
    for (args, expected) in [
        ("i a TAG", "Unknown argument `a` before SCHEMA"),
        ("i NOHL", "No schema found"),
        ("i SCHEMA", "Fields arguments are missing"),
        ("i SCHEMA a", "Field `a` does not have a type"),
        ("i SCHEMA a COLOUR", "Invalid field type for field `a`"),
        ("i SCHEMA a TAG b AS a TEXT", "Duplicate field in schema - a"),
        ("i ON LIST SCHEMA a TAG", "expected HASH or JSON, but got `LIST`"),
        ("i SCORE 2 SCHEMA a TAG", "between 0 and 1"),
        ("i LANGUAGE elvish SCHEMA a TAG", "Invalid language `elvish`"),
        ("i SCHEMA a TAG SEPARATOR ab", "a single character"),
        ("i SCHEMA a TEXT WEIGHT nan", "a non-negative number"),
        ("i SCHEMA a TAG INDEXMISSING NOINDEX", "both NOINDEX and INDEXMISSING"),
        ("i ON JSON SCHEMA $.a[ TAG", "Bad path `$.a[`"),
        ("i SCHEMA v VECTOR FLAT 4 TYPE FLOAT32 DIM 2", "Missing mandatory parameter"),
        ("i SCHEMA v VECTOR FLAT 2 M 2", "but got `M`"),
        ("i SCHEMA v VECTOR FLAT 2 DIM 0", "a positive integer"),
        ("i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 32769 DISTANCE_METRIC L2", "DIM is limited to 32768"),
        ("i PREFIX 1025", "PREFIX is limited to 1024"),
        ("i TEMPORARY 4294967296 SCHEMA a TAG", "limited to 4294967295 seconds"),
        (&too_many_texts, "limited to 128 TEXT fields"),
        (&too_many, "limited to 1024 fields"),
        (&too_long, "limit of 4096 bytes"),
        ("i FILTER @a>1 SCHEMA a TAG", "FILTER is not supported"),
        ("i LANGUAGE_FIELD l SCHEMA a TAG", "LANGUAGE_FIELD is not supported"),
        ("i PAYLOAD_FIELD p SCHEMA a TAG", "PAYLOAD_FIELD is not supported"),
        ("i SCHEMA a TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("i SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("i SCHEMA v VECTOR SVS-VAMANA 0", "SVS-VAMANA is not supported"),
    ] {
        let error = parse(args).unwrap_err().to_string();
        assert!(error.contains(expected), "{args:.80}: {error}");
    }
}

#[test]
fn a_path_can_select_several_vectors() {
    assert!(parse("i ON JSON SCHEMA $.v[*] VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2").is_ok());
}

#[test]
fn alter_appends_fields() {
    let schema = parse("i SKIPINITIALSCAN SCHEMA t TEXT").unwrap();
    let args = split("SKIPINITIALSCAN SCHEMA ADD g TAG n NUMERIC");
    let altered = schema.altered(&args).unwrap();
    assert_eq!(Ok(&altered), parse("i SCHEMA t TEXT g TAG n NUMERIC").as_ref());
    assert!(schema.is_altered_by(&args));
    assert!(!altered.is_altered_by(&args));
    assert!(altered.altered(&args).is_err());
    assert!(schema.altered(&split("SCHEMA DROP t")).is_err());
}

#[test]
fn alter_needs_maxtextfields_past_32_text_fields() {
    let added = format!("SCHEMA ADD{}", text_fields(100..101));
    let can_grow =
        |start: &str, count| parse(&format!("{start}{}", text_fields(0..count))).unwrap().altered(&split(&added));
    assert!(can_grow("i SCHEMA", 31).is_ok());
    assert!(can_grow("i SCHEMA", 32).is_err());
    assert!(can_grow("i SCHEMA", 33).is_ok());
    assert!(can_grow("i MAXTEXTFIELDS SCHEMA", 32).is_ok());
}

/// Returns what `describe` writes, with spaces for line ends and without the lengths of strings.
fn described(schema: &Schema, proto: Proto) -> String {
    let mut out = Vec::new();
    schema.describe(&mut Reply::new(&mut out, proto));
    String::from_utf8(out).unwrap().lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

#[test]
fn description_has_the_shape_of_each_protocol() {
    let schema = parse(
        "i PREFIX 1 p: STOPWORDS 1 x NOHL SCHEMA a AS t TEXT WEIGHT 0.5 NOSTEM SORTABLE g TAG \
         v VECTOR HNSW 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2",
    )
    .unwrap();
    assert_eq!(schema.described_pairs(), 5);
    assert_eq!(
        described(&schema, Proto::Resp2),
        "index_name i index_options *1 NOHL index_definition *8 key_type HASH prefixes *1 p: default_score 1 \
         indexes_all false attributes *3 *10 identifier a attribute t type TEXT WEIGHT 0.5 SORTABLE NOSTEM \
         *8 identifier g attribute g type TAG SEPARATOR , *18 identifier v attribute v type VECTOR algorithm HNSW \
         data_type FLOAT32 dim :3 distance_metric L2 M :16 ef_construction :200 stopwords_list *1 x"
    );
    assert_eq!(
        described(&schema, Proto::Resp3),
        "index_name i index_options *1 NOHL index_definition %4 key_type HASH prefixes *1 p: default_score ,1 \
         indexes_all false attributes *3 %5 identifier a attribute t type TEXT WEIGHT ,0.5 flags *2 SORTABLE NOSTEM \
         %5 identifier g attribute g type TAG SEPARATOR , flags *0 %10 identifier v attribute v type VECTOR algorithm \
         HNSW data_type FLOAT32 dim :3 distance_metric L2 M :16 ef_construction :200 flags *0 stopwords_list *1 x"
    );
}

/// Encodes a record of one index. A value is an integer, a number with a point, or else a string in which `~` is NUL.
fn record(version: u8, values: &str) -> Vec<u8> {
    // The module ID of `ft_index0`, that the record precedes the keys, and the number of indexes.
    let mut out = vec![0x81, 0x7e, 0xdf, 0xe2, 0x9d, 0xd7, 0xb1, 0xd0, version, 2, 1, 2, 1];
    for value in values.split_whitespace() {
        if let Ok(integer) = value.parse::<u64>() {
            out.extend([2, 0x81]);
            out.extend(integer.to_be_bytes());
        } else if let Ok(number) = value.parse::<f64>() {
            out.push(4);
            out.extend(number.to_le_bytes());
        } else {
            out.extend([5, value.len() as u8]);
            out.extend(value.replace('~', "\0").bytes());
        }
    }
    out.push(0);
    out
}

#[test]
fn redis_records_of_each_version_are_read() {
    let expected = parse(
        "idx ON JSON PREFIX 1 p: SCORE 0.5 LANGUAGE german STOPWORDS 1 zu TEMPORARY 60 NOHL SCHEMA \
         $.t AS t TEXT WEIGHT 2 NOSTEM SORTABLE $.g TAG CASESENSITIVE INDEXMISSING \
         $.f AS f VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC IP \
         $.h AS h VECTOR HNSW 10 TYPE FLOAT64 DIM 3 DISTANCE_METRIC COSINE M 8 EF_RUNTIME 20",
    )
    .unwrap();
    for (version, flat, hnsw, index_all) in [
        (23, "100 1024", "100 8 200 20", ""),
        (24, "100 1024", "100 8 200 20", "0"),
        (25, "", "8 200 20 0.0", "0"),
        (26, "", "8 200 20 0.01", "0"),
        (27, "", "8 200 20 0.0 1", "0"),
    ] {
        let values = format!(
            "idx~ 4635 4  t~ 1 $.t~ 1 35 0 0 2.0  $.g~ 0 8 512 9 1 ~  f~ 1 $.f~ 16 0 9 4 0 3 2 1 0 {flat} \
             h~ 1 $.h~ 16 0 9 24 2 1 0 1 3 2 0 {hnsw}  JSON~ 1 p:~ 0 0 0 0 0.5 9 {index_all} 1 zu 60000 1 other~"
        );
        let record = record(version, &values);
        let aliases = vec![b"other".as_slice().into()];
        assert_eq!(redis::read(&record), Ok(vec![redis::Definition { schema: expected.clone(), aliases }]));
        for length in 0..record.len() {
            assert!(redis::read(&record[..length]).is_err());
        }
    }
}

#[test]
fn redis_records_with_missing_features_name_the_index() {
    for (values, expected) in [
        ("idx~ 83 1 t~ 0 1 8 9 0 1.0 HASH~ 1 ~ 0 0 0 0 1.0 0 0 0 0", "PHONETIC is not supported"),
        ("idx~ 83 1 n~ 0 2 0 9 HASH~ 1 ~ 1 @n>1~ 0 0 0 1.0 0 0 0 0", "FILTER is not supported"),
        ("idx~ 83 1 n~ 0 2 0 9 HASH~ 1 ~ 0 0 0 0 1.0 4 0 0 0", "LANGUAGE chinese is not supported"),
        ("idx~ 339 1 n~ 0 2 0 9 HASH~ 1 ~ 0 0 0 0 1.0 0 0", "FT.SYNUPDATE, which gave it synonyms, is not supported"),
        ("idx~ 83 1 s~ 0 32 0 9 0", "GEOSHAPE is not supported"),
        ("idx~ 83 1 v~ 0 16 0 9 8 2 3 0 0 2 0 0", "SVS-VAMANA is not supported"),
    ] {
        let error = redis::read(&record(26, values)).unwrap_err();
        assert_eq!(error.to_string(), format!("ERR Cannot load Redis's index 'idx': {expected}"));
    }
    assert!(redis::read(&record(28, "")).unwrap_err().to_string().contains("version 28"));
}

proptest! {
    #[test]
    fn fields_named_like_options_survive_a_round_trip(
        fields in prop::collection::vec(
            "(weight|NOSTEM|sortable|UNF|NOINDEX|SEPARATOR|INDEXMISSING|as|TAG|text)( AS (as|AS|TAG|x))? \
             (TEXT( NOSTEM)?|TAG|NUMERIC|GEO)( SORTABLE)?( NOINDEX)?",
            1..6,
        ),
    ) {
        let mut schema = parse("i SCHEMA first TEXT").unwrap();
        for field in fields {
            schema = schema.altered(&split(&format!("SCHEMA ADD {field}"))).unwrap_or(schema);
        }
        prop_assert_eq!(parse(&canonical(&schema)), Ok(schema));
    }
}
