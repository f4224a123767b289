//! Every function that erases, overwrites, formats or unmounts is on one of two lists:
//! `docs/development/design/erasure.md` with its proof and its test, or `scratch.txt` if it touches nothing of a
//! user's.
//!
//! The rule reads text. It finds the calls below, not a new wrapper's callers: add such a wrapper to [`CALLS`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{Source, report, root, sources};

const PAGE: &str = "docs/development/design/erasure.md";
const SCRATCH: &str = "tests/tidy/scratch.txt";

/// Scripts that run on users' machines, besides those in `src/`.
const SCRIPTS: &[&str] = &["install.sh", "release.sh"];
/// The place of code that is in no function.
const TOP: &str = "top";

const EVERYWHERE: &[&str] = &["src/"];
const BACKUPS: &[&str] = &[
    "src/backup/",
    "src/common/restic/",
    "src/control_plane/cluster/",
    "src/cli/commands/",
    "src/cli/recovery/",
    "src/cli/volume_commands/",
    "src/cmd/",
];

/// What erasing code says, and where the words have that meaning. `fs::remove_dir` is absent: it takes only an empty one.
const CALLS: &[(&[&str], &[&str])] = &[
    (&["remove_file", "remove_dir_all", "remove_all", "remove_tree(&", "remove_if_exists", "unlink"], EVERYWHERE),
    (&["erase(", "erase_", "erase::", "dir.remove(", "parent.remove(", "disk.remove(", "\"rm\"", "rm -"], EVERYWHERE),
    (&["fs::rename", "renameat", "disk.rename(", "fs::copy", "fs::write", "File::create("], EVERYWHERE),
    (
        &["write_atomic", "write_together", "truncate(true)", "OFlags::TRUNC", "O_TRUNC", "ftruncate", "PUNCH_HOLE"],
        EVERYWHERE,
    ),
    (
        &[
            "umount",
            "unmount(",
            "unmount_",
            "\"mkfs.{",
            "\"mkfs\"",
            "run(\"mkfs.",
            "\"e2fsck\",",
            "wipefs",
            "blkdiscard",
        ],
        EVERYWHERE,
    ),
    (&[".delete(", ".delete_with(", ".delete_all(", ".delete_collection(", "push(Step::Delete"], EVERYWHERE),
    (
        &[".remove_image(", "= Step::Delete", "return Step::Delete", "push(Step::Collect", "own_call(Verb::Delete"],
        EVERYWHERE,
    ),
    (&[".remove(", ".set_len("], &["src/common/base/beneath.rs", "src/node/volumes/", "src/node/kubelet/logs/"]),
    (&[".set_len(", "file.truncate("], &["src/control_plane/store/", "src/node/runtime/", "src/cli/host/"]),
    (&[".forget(", ".prune(", "\"forget\"", "\"prune\"", "Method::DELETE", "delete_object(", "delete_where("], BACKUPS),
    (&["Action::Delete"], &["src/control_plane/controllers/", "src/backup/", "src/cli/volume_commands/", "src/cmd/"]),
    (&["\"delete\".into()"], &["src/control_plane/controllers/helm/"]),
];

const COMMANDS: &[&str] =
    &["rm", "mv", "dd", "shred", "truncate", "umount", "mkfs", "wipefs", "-delete", "FAILURE_POLICY=reinstall"];

/// A file, named from `src/` if it is in there, and a function.
type Place = (String, String);

/// A row of the page.
struct Row<'a> {
    places: Vec<Place>,
    tests: Vec<&'a str>,
}

#[test]
fn every_place_that_erases_is_listed_with_its_test() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let mut files = sources();
    let in_src = files_below(&root().join("src"), ".sh");
    files.extend(in_src.into_iter().chain(SCRIPTS.iter().map(|path| source_at(&root().join(path)))));

    let mut tests = test_names(&files);
    tests.extend(test_names(&files_below(&root().join("tests"), ".rs")));
    let scenarios = files_below(&root().join("tests/api/migrate"), ".py");
    let lines = scenarios.iter().flat_map(|file| file.text.lines());
    tests.extend(lines.filter_map(|line| Some(line.strip_prefix("def ")?.strip_suffix("(work):")?.to_owned())));
    let checks = files_below(&root().join("tests/cluster/checks"), ".sh");
    tests.extend(checks.iter().map(|check| check.path.trim_start_matches("tests/cluster/checks/").to_owned()));

    report(problems(&files, &read(PAGE), &read(SCRATCH), &tests));
}

#[test]
fn the_rule_refuses_a_new_place_a_gone_place_and_a_missing_test() {
    let check = |path: &str, text: &str, page: &str, scratch: &str| {
        let source = Source { path: path.into(), text: text.into() };
        problems(&[source], page, scratch, &BTreeSet::from(["it_stays".to_owned()])).join("\n")
    };
    let erasing = "fn wipe(dir: &Path) {\n    fs::remove_dir_all(dir);\n}\n";
    let row = "| `a.rs`: `wipe` | files | a request | `it_stays` |";

    assert_eq!(check("src/a.rs", erasing, row, ""), "");
    assert_eq!(check("src/a.rs", erasing, "", "a.rs wipe"), "");
    assert!(check("src/a.rs", erasing, "", "").starts_with("src/a.rs:2: `wipe` says remove_dir_all"));
    assert!(check("src/a.rs", &erasing.replace("wipe", "other"), row, "").contains("`other` says"));
    assert!(check("install.sh", "tidy() {\n  rm -rf \"$1\"\n}\n", "", "").contains("`tidy` says rm"));
    assert!(check("src/a.rs", "fn wipe() {}\n", row, "").contains("erases nothing"));
    assert!(check("src/a.rs", erasing, &row.replace("it_stays", "it_left"), "").contains("no test it_left"));
    assert!(check("src/a.rs", erasing, &row.replace("`it_stays`", "none"), "").contains("names no test"));
}

fn problems(files: &[Source], page: &str, scratch: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let mut problems = Vec::new();
    let mut listed = BTreeMap::new();
    for row in page.lines().filter_map(row) {
        if row.tests.is_empty() {
            problems.push(format!("{PAGE}: the row of {:?} names no test", row.places));
        }
        let missing = row.tests.iter().filter(|name| !tests.contains(**name));
        problems.extend(missing.map(|name| format!("{PAGE}: there is no test {name}")));
        listed.extend(row.places.into_iter().map(|place| (place, PAGE)));
    }
    for line in scratch.lines().filter(|line| !line.starts_with('#')) {
        listed.extend(places(line.split_whitespace()).into_iter().map(|place| (place, SCRATCH)));
    }

    let found: BTreeMap<Place, String> = files.iter().flat_map(erasing_places).collect();
    for (_, finding) in found.iter().filter(|(place, _)| !listed.contains_key(*place)) {
        problems.push(format!("{finding}: list it in {PAGE}, or in {SCRATCH} if it touches nothing of a user's"));
    }
    for ((file, function), list) in listed.iter().filter(|(place, _)| !found.contains_key(*place)) {
        problems.push(format!("{list}: `{function}` in {file} is gone or erases nothing"));
    }
    problems
}

fn row(line: &str) -> Option<Row<'_>> {
    let cells: Vec<&str> = line.strip_prefix('|').filter(|_| line.starts_with("| `"))?.split('|').collect();
    let [place, _what, _proof, test, ""] = cells[..] else { panic!("not four cells: {line}") };
    Some(Row { places: places(code_spans(place)), tests: code_spans(test).collect() })
}

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// Each function belongs to the file that was named last.
fn places<'a>(words: impl Iterator<Item = &'a str>) -> Vec<Place> {
    let mut file = "";
    let mut places = Vec::new();
    for word in words {
        if word.contains('.') {
            file = word;
        } else {
            places.push((file.to_owned(), word.to_owned()));
        }
    }
    places
}

/// The places of a file, each with a line that shows why.
fn erasing_places(source: &Source) -> Vec<(Place, String)> {
    if source.is_test() || source.is_at(&["src/control_plane/sim/"]) || source.path.contains("/testdata/") {
        return Vec::new();
    }
    let calls = if source.path.ends_with(".sh") { commands_in(source) } else { calls_in(source) };

    let file = source.path.trim_start_matches("src/");
    let describe = |(n, function, call): (usize, &str, &str)| {
        ((file.to_owned(), function.to_owned()), format!("{}:{n}: `{function}` says {call}", source.path))
    };
    calls.into_iter().map(describe).collect()
}

/// Line, function and call.
fn calls_in(source: &Source) -> Vec<(usize, &str, &'static str)> {
    let applying = CALLS.iter().filter(|(_, folders)| source.is_at(folders));
    let calls: Vec<&str> =
        applying.flat_map(|(calls, _)| calls.iter().copied()).filter(|call| source.text.contains(call)).collect();

    let mut function = TOP;
    let mut is_in_import = false;
    let mut found = Vec::new();
    for (n, mut line) in source.code() {
        is_in_import |= ["use ", "pub use "].iter().any(|start| line.trim_start().starts_with(start));
        if is_in_import {
            is_in_import = !line.contains(';');
            continue;
        }
        if let Some((name, rest)) = declared_function(line) {
            function = name;
            line = rest;
        }
        found.extend(calls.iter().find(|call| line.contains(**call)).map(|call| (n, function, *call)));
    }
    found
}

/// The name, and the rest of the line.
fn declared_function(line: &str) -> Option<(&str, &str)> {
    let (before, after) = line.split_once("fn ")?;
    let end = after.find(['(', '<']).filter(|_| before.is_empty() || before.ends_with(' '))?;
    Some(after.split_at(end))
}

fn commands_in(source: &Source) -> Vec<(usize, &str, &'static str)> {
    let mut function = TOP;
    let mut found = Vec::new();
    for (line, n) in source.text.lines().zip(1..).filter(|(line, _)| !line.trim_start().starts_with('#')) {
        let declared = line.split_once("() ").map(|(name, _)| name).filter(|name| !name.contains(' '));
        function = declared.unwrap_or(function);

        let words: Vec<&str> = line.split([' ', ';', '(', '\'', '"', '.']).collect();
        found.extend(COMMANDS.iter().find(|command| words.contains(command)).map(|command| (n, function, *command)));
        if line == "}" || line == ")" || (declared.is_some() && line.ends_with('}')) {
            function = TOP;
        }
    }
    found
}

fn test_names(files: &[Source]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for source in files {
        let mut is_marked = false;
        for line in source.text.lines().map(str::trim) {
            is_marked |= line == "#[test]" || line.starts_with("#[tokio::test");
            if let Some((name, _)) = declared_function(line) {
                names.extend(is_marked.then(|| name.to_owned()));
                is_marked = false;
            }
        }
    }
    names
}

fn files_below(folder: &Path, ending: &str) -> Vec<Source> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") {
            found.extend(files_below(&path, ending));
        } else if path.to_string_lossy().ends_with(ending) {
            found.push(source_at(&path));
        }
    }
    found
}

fn source_at(path: &Path) -> Source {
    let text = fs::read_to_string(path).unwrap();
    Source { path: path.strip_prefix(root()).unwrap().to_string_lossy().into_owned(), text }
}
