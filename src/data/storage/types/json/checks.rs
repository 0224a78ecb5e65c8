//! Consistency checks that the parsers must pass for any input. The property tests and the fuzzer both run them.

use super::parse::parse;
use super::select::Selector;
use super::{Json, Node, cbor, path};

/// Treats `input` as JSON, as CBOR and as a path. Panics if a parser accepts it with an inconsistent result.
pub fn parses_consistently(input: &[u8]) {
    for text in [Some(input.to_vec()), cbor::to_text(input)].into_iter().flatten() {
        let Ok(parsed) = parse(&text, None) else { continue };
        let (canonical, document) = (parsed.node().to_text(), Json::new(parsed.node()));
        assert_eq!(parse(&canonical, None).expect("canonical text is valid").node().to_text(), canonical);
        assert_eq!(document.root().to_text(), canonical);
        assert!(document.root().equals(parsed.node()));
    }
    let root = Node::Text(br#"{"a":[1,2.5,{"a":"b\"]"},[]],"b":{"a":null,"1":true}}"#);
    let Ok(steps) = path::steps(input) else { return };
    let (Ok(values), Ok(addresses)) = (Selector::new(root).values(&steps), Selector::new(root).addresses(&steps))
    else {
        return;
    };
    assert!(addresses.iter().map(|it| root.at(it).map(Node::to_text)).eq(values.iter().map(|it| Some(it.to_text()))));
}
