//! Builds the kustomizations in `cases/`.
//!
//! In a case, `## NAME` starts a file. `## output` has the expected objects, one on each line, and `## error` a part
//! of the expected message. `STOCK_KUBECTL=/path/to/kubectl` checks that it gives the same objects, or fails too.

use std::path::Path;
use std::process::Command;

use crate::manifests;
use crate::prelude::*;

fn check(name: &str) {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("kustomize/cases");
    let text = std::fs::read_to_string(cases.join(name).with_extension("txt")).unwrap();
    for case in text.split("\n====\n") {
        let dir = tempfile::tempdir().unwrap();
        for section in format!("\n{case}").split("\n## ").skip(1) {
            let (file, content) = section.split_once('\n').unwrap();
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{}\n", content.trim_end())).unwrap();
        }

        let built = super::build(dir.path(), true);
        let stock = std::env::var("STOCK_KUBECTL").ok().map(|program| build_with(&program, dir.path()));
        if let Ok(expected) = std::fs::read_to_string(dir.path().join("error")) {
            let message = format!("{:#}", built.unwrap_err());
            assert!(message.contains(expected.trim()), "{message}\n{case}");
            assert!(stock.is_none_or(|built| built.is_err()), "{case}");
            continue;
        }
        let expected = std::fs::read_to_string(dir.path().join("output")).unwrap();
        for objects in std::iter::once(built).chain(stock) {
            let actual: String = objects.unwrap().iter().map(|object| object.json() + "\n").collect();
            assert!(actual == expected, "found:\n{actual}\n{case}");
        }
    }
}

fn build_with(program: &str, dir: &Path) -> Result<Vec<Tree>> {
    let output = Command::new(program).arg("kustomize").arg(dir).output().unwrap();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    manifests::parse(&String::from_utf8_lossy(&output.stdout))
}

#[test]
fn configurations_extend_the_transformers_of_overlays() {
    check("configurations");
}

#[test]
fn vars_have_the_final_value_of_their_source() {
    check("vars");
}

#[test]
fn built_in_plugins_run_and_external_ones_are_refused() {
    check("plugins");
}

#[test]
fn references_follow_the_object_that_they_meant() {
    check("references");
}

#[test]
fn patches_merge_and_rename() {
    check("patches");
}

#[test]
fn values_and_order_are_those_of_kustomize() {
    check("output");
}
