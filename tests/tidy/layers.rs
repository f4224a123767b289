//! The groups of `src/` are layers: a crate uses only its own group and the groups below it.

use std::collections::BTreeMap;
use std::fs;

use super::{report, root};

/// From the bottom. Groups on one floor do not use each other. `cmd` is in the root crate, which no crate uses.
const FLOORS: &[&[&str]] = &[&["common"], &["control_plane", "node"], &["addons", "backup"], &["cli"]];

struct Crate {
    group: String,
    /// The packages that it depends on, also for its tests and its build.
    uses: Vec<String>,
}

/// By the name of the package.
fn crates() -> BTreeMap<String, Crate> {
    let mut found = BTreeMap::new();
    for group in fs::read_dir(root().join("src")).unwrap().map(Result::unwrap) {
        for folder in fs::read_dir(group.path()).into_iter().flatten().map(Result::unwrap) {
            let Ok(manifest) = fs::read_to_string(folder.path().join("Cargo.toml")) else { continue };
            let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).unwrap().trim_matches('"');
            let keys = manifest.lines().filter_map(|line| line.split(['.', ' ', '=']).next());
            let uses = keys.filter(|key| key.starts_with("skiff")).map(str::to_owned).collect();
            found.insert(name.to_owned(), Crate { group: group.file_name().into_string().unwrap(), uses });
        }
    }
    found
}

fn floor(group: &str) -> usize {
    FLOORS.iter().position(|groups| groups.contains(&group)).unwrap_or_else(|| panic!("src/{group} has no floor"))
}

fn violations(crates: &BTreeMap<String, Crate>) -> Vec<String> {
    let mut problems = Vec::new();
    for (name, user) in crates {
        for (used_name, used) in user.uses.iter().filter_map(|used| crates.get_key_value(used)) {
            if used.group != user.group && floor(&used.group) >= floor(&user.group) {
                problems.push(format!("{name} in {} uses {used_name} in {}", user.group, used.group));
            }
        }
    }
    problems
}

#[test]
fn no_crate_uses_a_group_above_or_beside_its_own() {
    report(violations(&crates()));
}

#[test]
fn a_dependency_upwards_or_sideways_is_found() {
    let mut crates = crates();
    assert!(crates["skiff-kubelet"].uses.contains(&"skiff-base".to_owned()));

    crates.get_mut("skiff-kubelet").unwrap().uses =
        ["skiff-store", "skiff-config", "skiff-cri"].map(str::to_owned).into();
    assert_eq!(
        violations(&crates),
        ["skiff-kubelet in node uses skiff-store in control_plane", "skiff-kubelet in node uses skiff-config in cli"]
    );
}
