//! JSON decoding and encoding, with and without a schema.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_object::codec::{indent, json, protobuf};
use skiff_object::pick;
use skiff_object::schema::{builtin, decode, decode_untyped};

const KINDS: &[(&str, &str)] = &[
    ("v1", "Pod"),
    ("v1", "Service"),
    ("v1", "Secret"),
    ("apps/v1", "Deployment"),
    ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
    ("autoscaling/v2", "HorizontalPodAutoscaler"),
    ("events.k8s.io/v1", "Event"),
    ("networking.k8s.io/v1", "NetworkPolicy"),
];

fuzz_target!(|input: &[u8]| {
    let Some((first, text)) = input.split_first() else { return };
    if let Ok(decoded) = decode_untyped(text) {
        let written = json::to_json(&decoded.tree, None);
        let again = decode_untyped(&written).expect("round trip");
        assert_eq!(json::to_json(&again.tree, None), written);
        let indented = decode_untyped(&indent::indent(&written)).expect("indented JSON");
        assert_eq!(indented.tree, again.tree);
        assert_eq!(pick::pick(&written, "spec").as_ref(), again.tree.get("spec"));
    }
    let (version, kind) = KINDS[usize::from(*first) % KINDS.len()];
    let schema = builtin().kind(version, kind).expect("a built-in kind");
    if let Ok(decoded) = decode(text, schema) {
        let written = json::encode(&decoded.tree, Some(schema));
        assert!(written.revision_at <= written.bytes.len());
        let stored = decode(&written.bytes, schema).expect("round trip");
        let json = json::to_json(&stored.tree, Some(schema));
        assert_eq!(protobuf::transcode(&json, schema), protobuf::encode(&stored.tree, schema));
    }
    // The cursor gets only valid JSON, but a damaged store must not make it panic.
    pick::pick(text, "spec.nodeName");
    indent::indent(text);
});
