//! Properties of the parsers that hold for any input. The unit tests and the fuzzer share them.

use super::Request;
use crate::limits::MAX_NESTING;
use crate::query::{Node, NodeKind};
use crate::schema::{FieldKind, Schema, redis};

const SCHEMA: &str = "i SCHEMA t TEXT e TEXT NOSTEM INDEXEMPTY g TAG INDEXMISSING c TAG CASESENSITIVE INDEXEMPTY \
                      n NUMERIC x NUMERIC SORTABLE NOINDEX p GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

/// The texts that the bytes from 0x80 stand for, separated by commas.
const QUERY_TOKENS: &str = " cat , the ,@t:,@e:,@t|e:,@g:{,@c:{,@g:{a|b},@n:[,@n:[(1 inf],@x:[1 2],@n>=,@n!=1,\
    @p:[1 2 3 km],ismissing(@g),(,), | , -, ~,\"a b\",\"\",ab*,*ab,%ab%,w'a?',$a,$b,=>{,=>{$weight:2},$slop:,\
    $inorder:1,$YIELD_DISTANCE_AS:d,=>[KNN 2 @v $b, AS d],@v:[VECTOR_RANGE 1 $b],É,İ";
const DEFINITION_TOKENS: &str = " SCHEMA , a , b , $.a , $.b[*] , AS , as , TEXT , TAG , NUMERIC , GEO , ON JSON ,\
    \x20VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC IP , VECTOR HNSW 8 TYPE FLOAT64 DIM 3 DISTANCE_METRIC L2 ,\
    \x20M 4 , EPSILON 0.5 , PREFIX , STOPWORDS , SCORE , SCORE_FIELD , LANGUAGE german , TEMPORARY , NOOFFSETS ,\
    \x20NOFIELDS , MAXTEXTFIELDS , SKIPINITIALSCAN , WEIGHT , NOSTEM , SEPARATOR , CASESENSITIVE , WITHSUFFIXTRIE ,\
    \x20INDEXEMPTY , INDEXMISSING , SORTABLE , UNF , NOINDEX , 0 , 1 , 0.1 , İ ";
const OPTION_TOKENS: &str = " RETURN , AS , LIMIT , SORTBY , DESC , PARAMS , DIALECT , SLOP , INORDER , VERBATIM ,\
    \x20INFIELDS , INKEYS , FILTER n , GEOFILTER p , km , SCORER , BM25 , TIMEOUT , LANGUAGE , t , n , 0 , 1 , 2 , (3 ";

fn expand(bytes: &[u8], tokens: &str) -> Vec<u8> {
    let tokens: Vec<&str> = tokens.split(',').collect();
    let mut text = Vec::new();
    for &byte in bytes {
        match byte {
            0x80.. => text.extend_from_slice(tokens[usize::from(byte & 0x7F) % tokens.len()].as_bytes()),
            _ => text.push(byte),
        }
    }
    text
}

fn split(text: &[u8]) -> Vec<&[u8]> {
    text.split(|&byte| byte == b' ').filter(|arg| !arg.is_empty()).collect()
}

/// Gives `bytes` to each parser, and panics if one accepts them with an invalid result.
pub fn parses_consistently(bytes: &[u8]) {
    let schema = Schema::parse(&split(SCHEMA.as_bytes())).expect("the schema is valid");
    let check_request = |args: &[&[u8]]| {
        if let Ok(request) = Request::parse(&schema, args) {
            check_node(&schema, &request.query.filter, 1);
        }
    };
    for query in [bytes, &expand(bytes, QUERY_TOKENS)] {
        for dialect in [b"1", b"2"] {
            check_request(&[query, b"PARAMS", b"4", b"a", b"5", b"b", b"\0\0\0\0", b"DIALECT", dialect]);
        }
    }
    check_request(&split(&[b"cat ", &*expand(bytes, OPTION_TOKENS)].concat()));

    let definition = expand(bytes, DEFINITION_TOKENS);
    let created = Schema::parse(&split(&[b"i ", &*definition, b" SCHEMA a TEXT"].concat()));
    let with_fields = Schema::parse(&split(&[b"i ", &*definition].concat()));
    let altered = schema.altered(&split(&[b"SCHEMA ADD ", &*definition].concat()));
    let loaded = redis::read(bytes).unwrap_or_default().into_iter().map(|definition| definition.schema);
    for schema in [created, with_fields, altered].into_iter().flatten().chain(loaded) {
        let args = schema.to_args();
        assert_eq!(Schema::parse(&args.iter().map(Vec::as_slice).collect::<Vec<_>>()), Ok(schema));
    }
}

/// Checks what the evaluation of a tree relies on.
fn check_node(schema: &Schema, node: &Node, depth: usize) {
    assert!(depth <= MAX_NESTING);
    assert!(node.weight >= 0.0);
    let check_field = |id: usize, type_name| {
        assert_eq!(schema.fields[id].kind.name(), type_name);
        assert!(schema.fields[id].is_indexed);
    };
    match &node.kind {
        NodeKind::All => assert_eq!(depth, 1),
        NodeKind::Nothing => {}
        NodeKind::And { children, .. } | NodeKind::Or(children) => {
            assert!(children.len() >= 2);
            for child in children {
                check_node(schema, child, depth + 1);
            }
        }
        NodeKind::Not(child) | NodeKind::Optional(child) => check_node(schema, child, depth + 1),
        NodeKind::Text { fields, .. } => assert_ne!(*fields, 0),
        NodeKind::Tags { field, patterns } => {
            check_field(*field, "TAG");
            assert!(!patterns.is_empty());
        }
        NodeKind::Range { field, .. } => check_field(*field, "NUMERIC"),
        NodeKind::Radius { field, meters, .. } => {
            check_field(*field, "GEO");
            assert!(meters.is_finite());
        }
        NodeKind::Missing(field) => assert!(schema.fields[*field].indexes_missing),
        NodeKind::Within { target, radius } => {
            let kind = &schema.fields[target.field].kind;
            assert!(matches!(kind, FieldKind::Vector { space, .. } if space.size() == target.vector.len()));
            assert!(*radius >= 0.0);
        }
    }
}
