//! Field paths: managed field sets (`f:`, `k:`, `v:`) and path lookups in trees and raw JSON.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_object::patch::apply::Set;
use skiff_object::pick::pick;
use skiff_object::schema::decode_untyped;
use skiff_object::{Tree, TreePath};

fuzz_target!(|input: &[u8]| {
    let cut = input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len());
    let path = String::from_utf8_lossy(&input[..cut]);
    let json = input.get(cut + 1..).unwrap_or_default();
    pick(json, &path);
    let Ok(decoded) = decode_untyped(json) else { return };
    let mut tree = decoded.tree;
    if let Some(set) = Set::from_fields(&tree) {
        let again = Set::from_fields(&set.to_fields()).expect("round trip");
        assert_eq!(again.to_fields(), set.to_fields());
        let (both, nothing) = (set.clone().union(again.clone()), set.clone().difference(&again));
        assert_eq!((both.to_fields(), nothing.is_empty()), (set.to_fields(), true));
    }
    tree.at(&path);
    tree.set(&path, Tree::Null);
    tree.unset(&path);
});
