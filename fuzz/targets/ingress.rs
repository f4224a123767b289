//! Ingresses, Gateways, routes and what they refer to, and a request to the table that they become.
#![no_main]

use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use skiff_object::{Tree, TreePath};

fuzz_target!(|input: &[u8]| {
    let Ok(input) = serde_json::from_slice::<Tree>(input) else { return };
    skiff_ingress::testing::translate_and_route(input.items("objects"), input.text("host"), input.text("target"));
});

// Most changes of bytes only break the JSON. So three in four change the text of one string or number.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let Some(mut tree) = serde_json::from_slice::<Tree>(&data[..size]).ok().filter(|_| !seed.is_multiple_of(4)) else {
        return fuzzer_mutate(data, size, max_size);
    };
    let mut all = Vec::new();
    leaves(&mut tree, &mut all);
    let chosen = (seed as usize / 4) % all.len().max(1);
    all.into_iter().nth(chosen).map(mutate);

    let text = tree.to_string();
    let Some(place) = data[..max_size].get_mut(..text.len()) else { return fuzzer_mutate(data, size, max_size) };
    place.copy_from_slice(text.as_bytes());
    text.len()
});

fn leaves<'a>(tree: &'a mut Tree, found: &mut Vec<&'a mut Tree>) {
    match tree {
        Tree::Array(items) => items.iter_mut().for_each(|item| leaves(item, found)),
        Tree::Object(fields) => fields.values_mut().for_each(|value| leaves(value, found)),
        leaf => found.push(leaf),
    }
}

fn mutate(leaf: &mut Tree) {
    let mut bytes = leaf.as_str().map_or_else(|| leaf.to_string(), str::to_owned).into_bytes();
    let len = bytes.len();
    let len_max = bytes.len() + 64;
    bytes.resize(len_max, 0);
    let len = fuzzer_mutate(&mut bytes, len, len_max);
    match leaf {
        Tree::String(text) => *text = String::from_utf8_lossy(&bytes[..len]).into_owned(),
        other => *other = serde_json::from_slice(&bytes[..len]).unwrap_or_else(|_| other.clone()),
    }
}
