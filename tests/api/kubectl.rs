//! `skiff kubectl` against a real server.
//!
//! The transcripts in `kubectl/` are shell commands, each followed by its output. Except for `own.txt`, stock kubectl
//! 1.36 prints the same: `STOCK_KUBECTL=/path/to/kubectl` checks that. `UPDATE_EXPECT=1` rewrites them.

use std::path::Path;
use std::process::Command;

use skiff_harness::binary;

use crate::server::Server;

async fn check(transcript: &str, program: &str) {
    let (server, home) = (Server::start().await, tempfile::tempdir().unwrap());
    let (home, sources) = (home.path(), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/api/kubectl"));
    assert!(Command::new("cp").arg("-r").arg(sources.join("files/.")).arg(home).status().unwrap().success());
    std::os::unix::fs::symlink(program, home.join("kubectl")).unwrap();
    std::os::unix::fs::symlink(binary(), home.join("skiff")).unwrap();
    let (file, mut actual) = (sources.join(transcript), String::new());
    for command in std::fs::read_to_string(&file).unwrap().lines().filter_map(|line| line.strip_prefix("$ ")) {
        let output = Command::new("timeout")
            .args(["120", "sh", "-c", &format!("exec 2>&1; {command}")])
            .current_dir(home)
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin:{}", home.display(), std::env::var("PATH").unwrap()))
            .envs([("HOME", home), ("TMPDIR", home), ("KUBECONFIG", &server.kubeconfig_path())])
            .output()
            .unwrap();
        actual += &format!("$ {command}\n");
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            actual += &(line.replace(home.canonicalize().unwrap().to_str().unwrap(), "~") + "\n");
        }
        if !output.status.success() {
            actual += &format!("[exit {}]\n", output.status.code().unwrap());
        }
    }
    expect_test::expect_file![file].assert_eq(&actual);
}

fn kubectl() -> String {
    std::env::var("STOCK_KUBECTL").unwrap_or(binary().into())
}

#[tokio::test]
async fn verbs_read_and_change_objects_like_kubectl() {
    check("objects.txt", &kubectl()).await;
}

#[tokio::test]
async fn generators_kustomize_and_config_print_what_kubectl_does() {
    check("offline.txt", &kubectl()).await;
}

#[tokio::test]
async fn unusual_input_works_or_is_an_error_that_names_the_cause() {
    check("own.txt", binary()).await;
}

#[tokio::test]
async fn editors_proxies_preferences_and_descriptions_work_like_kubectl() {
    check("workflows.txt", &kubectl()).await;
}
