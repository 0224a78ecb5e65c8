//! Tests documents against serde_json's values as the reference model.

use super::parse::parse;
use super::select::Selector;
use super::*;
use proptest::prelude::*;
use serde_json::Value;

fn values() -> impl Strategy<Value = Value> {
    let strings = || prop_oneof![20 => "[a-c\"\\\\\\[\\]{},:\né]{0,20}", 1 => (300..1500_usize).prop_map(|length| "x".repeat(length))];
    let scalars = prop_oneof![
        Just(Value::Null),
        any::<i16>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        strings().prop_map(Value::from)
    ];
    let wide =
        (0..150).prop_map(|count| Value::Object((0..count).map(|it| (format!("name{it}"), it.into())).collect()));
    let long = (0..1500_i64, 0..8_i64, 50..3000_i64)
        .prop_map(|(count, kind, run)| Value::from_iter((0..count).map(|it| number(kind + it / run, it))));
    prop_oneof![20 => scalars, 1 => wide, 3 => long].prop_recursive(3, 60, 8, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..10).prop_map(Value::from),
            prop::collection::vec((strings(), inner), 0..10).prop_map(Value::from_iter),
        ]
    })
}

fn number(kind: i64, seed: i64) -> Value {
    let float = (seed as f64).sin();
    match kind % 8 {
        0 => seed.into(),
        1 => (-seed).pow(5).into(),
        2 => (seed as f64 / -4.0).into(),
        3 => (seed as f64 / 100.0).into(),
        4 => f64::from(float as f32).into(),
        5 => {
            serde_json::from_str(ryu::Buffer::new().format(float as f32 * 10_f32.powi(seed as i32 % 30 - 12))).unwrap()
        }
        6 => float.into(),
        _ => (u64::MAX - seed as u64).into(),
    }
}

fn document(text: &str) -> Json {
    Json::new(parse(text.as_bytes(), None).unwrap().node())
}

/// Converts `node` to a serde_json value. It uses the node's accessors in order to check offsets, sizes and name indexes.
fn model_of(node: Node<'_>) -> Value {
    assert_eq!((node.size(), node.count()), (node.to_text().len(), node.members().count()));
    let member = |(index, member): (usize, Member<'_>)| {
        assert_eq!(node.find(member.name()).unwrap().0, index);
        (name_of(member), model_of(member.value))
    };
    match node.first_byte() {
        b'[' => node.members().map(|member| model_of(member.value)).collect(),
        b'{' => node.members().enumerate().map(member).collect(),
        _ => serde_json::from_slice(&node.to_text()).unwrap(),
    }
}

fn name_of(member: Member<'_>) -> String {
    String::from_utf8(scalar::unescape(member.name()).into()).unwrap()
}

/// Applies the same edit to `json` and `model`. `route` selects the value to edit, and `choice` selects the kind of edit.
fn edit_both(json: &mut Json, mut model: &mut Value, route: &[usize], choice: usize, new: Value) {
    let (mut node, mut address, value) = (json.root(), Vec::new(), document(&new.to_string()));
    for step in route {
        let Some(index) = step.checked_rem(node.count()) else { break };
        let member = node.member(index).unwrap();
        model = if node.is_array() { &mut model[index] } else { &mut model[name_of(member)] };
        node = member.value;
        address.push(index as u32);
    }
    let (count, index) = (node.count(), choice / 8 % (node.count() + 1));
    match (model, choice % 8) {
        (Value::Array(elements), 0) => {
            let indexes = Vec::from_iter((index / 2..count).rev().filter(|it| it % (choice % 700 + 1) < 3));
            indexes.iter().for_each(|it| _ = elements.remove(*it));
            json.edit(&address, &Edit::Remove(&indexes));
        }
        (Value::Array(elements), 0..7) => {
            let (range, added) = (index..count.min(index + [0, 0, 1, 1, 2, 9, 500][choice % 8]), choice % 3);
            elements.splice(range.clone(), vec![new; added]);
            json.edit(&address, &Edit::Splice(range, &vec![Member::element(value.root()); added]));
        }
        (Value::Object(members), kind @ 0..4) if index < count => {
            members.remove(&name_of(node.member(index).unwrap()));
            if kind == 0 {
                json.edit(&address, &Edit::Splice(index..index + 1, &[]))
            } else {
                json.swap_remove(&address, index)
            }
        }
        (Value::Object(members), 0..7) if !members.contains_key(&choice.to_string()) => {
            members.insert(choice.to_string(), new);
            let label = format!("\"{choice}\":");
            json.edit(&address, &Edit::Append(&[Member { label: label.as_bytes(), value: value.root() }]));
        }
        (model, _) => {
            *model = new;
            json.edit(&address, &Edit::Replace(value.root()));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 48 }, ..Default::default() })]

    #[test]
    fn edits_match_model_and_do_not_affect_clones(
        mut model in values(),
        edits in prop::collection::vec((prop::collection::vec(0..999_usize, 0..3), 0..99_999_usize, values()), 0..12),
    ) {
        let mut json = document(&format!("{model:#}"));
        let (copy, text) = (json.clone(), json.root().to_text());
        for (route, choice, new) in edits {
            edit_both(&mut json, &mut model, &route, choice, new);
            (0..).take_while(|part| json.defrag(*part, &mut Relocator::default())).count();
            prop_assert_eq!(&model_of(json.root()), &model);
        }
        prop_assert!(json.root().equals(document(&model.to_string()).root()));
        while json.release(2) {}
        prop_assert_eq!(&copy.root().to_text(), &text);
        if let Node::Tree(tree) = copy.root() {
            let (mut cursor, mut pieces) = (Cursor::default(), Vec::new());
            while cursor.write_next(tree, &mut pieces) {}
            prop_assert_eq!(pieces, text);
        }
    }
}

proptest! {
    #[test]
    fn paths_parse_consistently(
        path in r#"\$?(\.a|\.b|\.\.a|\.\*|\[-?[0-3]?:?[0-3]?\]|\['a',"1"\]|\[\?\(?[@$](\.a)?(==|<|=~|&&)(1|"b"|@)\)?\]|.){0,4}"#,
    ) {
        checks::parses_consistently(path.as_bytes());
    }

    #[test]
    fn damaged_cbor_parses_consistently(changes in prop::collection::vec((0..CBOR.len(), any::<u8>()), 1..3)) {
        let mut bytes = CBOR.to_vec();
        changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        checks::parses_consistently(&bytes);
    }
}

const CBOR: &[u8] = b"\xa2\x61a\xd8\x4d\x44\xff\xff\x00\x01\x61\"\x84\xf6\x21\xf9\x3e\x00\xd8\x54\x42\xb1\x5c";

#[test]
fn cbor_has_typed_arrays() {
    assert_eq!(cbor::to_text(CBOR).unwrap(), br#"{"a":[-1,256],"\"":[null,-2,1.5,[300.25]]}"#);
    assert!((0..CBOR.len()).all(|length| cbor::to_text(&CBOR[..length]).is_none()));
    assert_eq!(cbor::to_text(&[0x81; 100_000]), None);
}

#[test]
fn text_is_canonical() {
    let text = document(r#" {"a":1, "\/":[1e2,-0,1e16,"\u00e9\u000a"], "\u0061":{}} "#).root().to_text();
    assert_eq!(str::from_utf8(&text), Ok(r#"{"a":{},"/":[100.0,-0.0,1e16,"é\n"]}"#));
}

#[test]
fn nesting_and_work_are_bounded() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert!(parse(nested(MAX_DEPTH + 1).as_bytes(), None).is_err());
    assert!(path::steps(format!("$[?{}", "(".repeat(100_000)).as_bytes()).is_err());
    let json = document(&nested(MAX_DEPTH));
    let count =
        |path: &str| Selector::new(json.root()).values(&path::steps(path.as_bytes()).unwrap()).map(|it| it.len());
    assert_eq!(count("$..*").ok(), Some(MAX_DEPTH - 1));
    assert!(count("$..*..*..*..*..*").is_err());
}

#[test]
fn memory_stays_close_to_text_size_under_edits() {
    let mut json = document("[]");
    let item = [Member::element(Node::Text(br#"{"sku":"0123456789ab","qty":1}"#))];
    for count in 0..3000 {
        let index = count * 7919 % 1009 % (count + 1);
        json.edit(&[], &Edit::Splice(index..index, &item));
    }
    assert!(json.heap_bytes() < json.root().size() * 3 / 2, "{}", json.heap_bytes());
    for index in (0..3000).rev().filter(|index| index % 20 > 0) {
        json.edit(&[], &Edit::Splice(index..index + 1, &[]));
    }
    assert!(json.heap_bytes() < json.root().size() * 2, "{}", json.heap_bytes());
}

#[test]
fn numeric_arrays_are_packed_and_keep_their_text() {
    use super::parse::Precision::{Bf16, F16, F32};
    let plain = [(0, 2), (1, 8), (2, 2), (4, 4), (5, 4), (6, 8)].map(|(kind, width)| (kind, None, width));
    for (kind, precision, width) in plain.into_iter().chain([(6, Some(F32), 4), (6, Some(F16), 2), (6, Some(Bf16), 2)])
    {
        let parsed =
            parse(Value::from_iter((0..1536).map(|it| number(kind, it))).to_string().as_bytes(), precision).unwrap();
        let (mut appended, mut prepended, elements) =
            (document("[]"), document("[]"), Vec::from_iter(parsed.node().members()));
        elements.chunks(1).for_each(|one| appended.edit(&[], &Edit::Append(one)));
        elements.rchunks(1).for_each(|one| prepended.edit(&[], &Edit::Splice(0..0, one)));
        for json in [Json::new(parsed.node()), appended, prepended] {
            assert!(json.root().to_text() == parsed.node().to_text() && json.root().equals(parsed.node()));
            assert!(json.heap_bytes() <= 1536 * width * 6 / 5, "{kind} {precision:?}: {}", json.heap_bytes());
        }
    }
}

#[test]
fn a_huge_document_loads_and_a_change_to_its_clone_copies_little() {
    let members = Vec::from_iter((0..40_000).map(|it| format!(r#""name{it}":["{it:0100}",1.5]"#)));
    let text = format!(r#"{{"all":{{{}}}}}"#, members.join(","));
    let json = Json::load(text.clone().into()).unwrap();
    let (before, mut copy) = (coreslot_base::heap::thread_balance(), json.clone());
    copy.edit(&[0, 777], &Edit::Replace(Node::Text(b"1")));
    copy.edit(&[0], &Edit::Append(&[Member { label: b"\"new\":", value: Node::Text(b"1") }]));
    assert!(coreslot_base::heap::thread_balance() - before < 20_000);
    assert_eq!([&json, &copy].map(|it| it.root().at(&[0]).unwrap().find(b"new").map(|it| it.0)), [None, Some(40_000)]);
    assert!(json.root().to_text() == text.as_bytes());
}

#[test]
fn long_strings_keep_their_length_through_edits() {
    let quoted = |string: &str| serde_json::to_vec(string).unwrap();
    let length_at = |json: &Json, address: &[u32]| json.string_len_at(address, json.root().at(address).unwrap());
    // The texts of these strings are on both sides of a chunk's capacity, with and without the label.
    for length in (2000..2040).chain([70_000]) {
        let string = format!("\n\\u\u{1}{}", "x".repeat(length));
        let text = quoted(&string);
        let alone = Json::new(Node::Text(&text));
        assert_eq!((length_at(&alone, &[]), alone.root().to_text()), (Some(string.len()), text.clone()));

        let mut model = serde_json::json!([{ "a": 1, "b\n": string, "c": "\t" }]);
        let mut json = Json::new(Node::Text(&serde_json::to_vec(&model).unwrap()));
        assert_eq!([0, 1, 2].map(|index| length_at(&json, &[0, index])), [None, Some(string.len()), Some(1)]);
        json.edit(&[0, 2], &Edit::Replace(alone.root()));
        json.edit(&[0], &Edit::Remove(&[0]));
        json.edit(&[], &Edit::Append(&[Member::element(alone.root()), Member::element(Node::Text(b"1"))]));
        for address in [&[0, 0][..], &[0, 1], &[1]] {
            assert_eq!(length_at(&json, address), Some(string.len()));
        }
        model = serde_json::json!([{ "b\n": string, "c": string }, string, 1]);
        assert_eq!(json.root().to_text(), serde_json::to_vec(&model).unwrap());
        assert_eq!(json.root().size(), json.root().to_text().len());
    }
    let huge = Json::load(quoted(&"a\n".repeat(2 << 20))).unwrap();
    assert_eq!(length_at(&huge, &[]), Some(4 << 20));
}
