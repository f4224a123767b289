//! The small parts of the command line: version, completions, `$KUBECONFIG`, trying a server, and the first start.

use std::process::Command;

use skiff_harness::binary;
use skiff_harness::wait::Wait;

use super::server::Server;
use super::servers;

#[test]
fn the_version_is_printed_as_text_and_json() {
    assert_eq!(Server::skiff(&["version"]), Server::skiff(&["--version"]));
    let json: serde_json::Value = serde_json::from_str(&Server::skiff(&["version", "-o", "json"]).1).unwrap();
    assert_eq!(json["version"], skiff_base::version::VERSION);
}

#[test]
fn bash_completes_commands_and_flags() {
    let complete = |words: &str| {
        let script = format!(
            "source <(\"$0\" completion bash); COMP_WORDS=(skiff {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
             _skiff skiff \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[*]}}\""
        );
        let done = Command::new("bash").args(["-c", &script, binary()]).output().unwrap();
        String::from_utf8(done.stdout).unwrap().trim().to_owned()
    };
    assert_eq!(["sta", "kub", "server --tls-s"].map(complete), ["status", "kubeconfig kubectl", "--tls-san"]);

    for shell in ["zsh", "fish"] {
        let (succeeded, script) = Server::skiff(&["completion", shell]);
        assert!(succeeded && script.contains("tls-san"), "{shell}");
    }
}

#[tokio::test]
async fn commands_use_the_kubeconfig_variable() {
    let server = Server::start().await;
    let listed = std::env::join_paths([server.path("missing"), server.kubeconfig_path()]).unwrap();
    for args in ["status", "member list", "token list", "secrets-encrypt status", "snapshot save", "ui --print-url"] {
        let mut command = Command::new(binary());
        command.args(args.split(' ')).env_clear().env("KUBECONFIG", &listed).env("SKIFF_CONFIG_FILE", "/dev/null");
        let done = command.env("SKIFF_DATA_DIR", server.path("elsewhere")).output().unwrap();
        assert!(done.status.success(), "{args}: {done:?}");
    }
}

#[tokio::test]
async fn check_tries_the_server_and_the_token_without_joining() {
    let mut server = Server::start_with(&["--agent-token=for-agents"]).await;
    let dir = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", dir.path().display());
    let url = format!("--server=https://127.0.0.1:{}", server.port());
    // The other findings depend on the machine.
    let finding = |command: &[&str], token: &str, about: &str| {
        let (_, said) = Server::skiff(&[command, &["--config=/dev/null", &data_dir, &url, "--token", token]].concat());
        let line = said.lines().find(|line| line.contains(about)).unwrap_or_else(|| panic!("{about}: {said}"));
        line.split(':').next().unwrap().to_owned()
    };

    let token = server.read("server/token");
    let other = format!("K10{}::server:x", "0".repeat(64));
    let agent = ["check", "agent"];
    assert_eq!(finding(&agent, "for-agents", "accepts this machine"), "ok");
    assert_eq!(finding(&agent, "guessed", "invalid or expired token"), "error");
    assert_eq!(finding(&agent, &other, "its CA certificate differs"), "error");
    assert_eq!(finding(&["check", "server"], token.trim(), "accepts this machine"), "ok");
    assert_eq!(finding(&["check", "server"], "for-agents", "invalid or expired token"), "error");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);

    server.kill();
    assert_eq!(finding(&agent, "for-agents", "cannot reach a server"), "error");
    assert_eq!(finding(&["check", "--allow-unreachable", "agent"], "for-agents", "cannot reach a server"), "warning");
}

#[tokio::test]
async fn the_first_start_logs_the_next_steps_but_no_token() {
    let root = tempfile::tempdir().unwrap();
    let port = skiff_base::test_port::reserve();
    let server = servers::Server::spawn_at(root.path(), 1, port, servers::Server::command_at(root.path(), 1, port));
    let log = || std::fs::read_to_string(server.instance.dir.join("log")).unwrap();
    let has_hint =
        async || if log().contains("open the dashboard: skiff ui --kubeconfig") { Ok(()) } else { Err(log()) };
    Wait::secs(60).until_ok("the hints", has_hint).await;

    let token = std::fs::read_to_string(server.instance.dir.join("data/server/token")).unwrap();
    assert!(log().contains(&format!("export KUBECONFIG={}/kubeconfig", server.instance.dir.display())));
    assert!(
        log().contains("skiff agent --server https://") && !log().contains(token.trim().rsplit(':').next().unwrap())
    );
}

#[tokio::test]
async fn a_data_directory_of_a_later_format_is_refused_and_not_changed() {
    let mut server = Server::start().await;
    server.administer(&["snapshot", "save"]);
    server.kill();
    let data = server.data();
    assert_eq!(server.read("skiff.format"), "1\n");
    std::fs::write(data.join("skiff.format"), "999\n").unwrap();

    let listing = || Command::new("find").arg(&data).args(["-printf", "%p %s %T@\n"]).output().unwrap().stdout;
    let before = listing();
    let snapshot = data.join("server/snapshots").read_dir().unwrap().next().unwrap().unwrap().path();
    let restore = format!("snapshot restore {}", snapshot.display());
    let agent = "agent --server https://127.0.0.1:1 --token t";
    for command in ["server", "server --cluster-reset", agent, "check server", &restore] {
        let line = format!("{command} --config /dev/null --data-dir {}", data.display());
        let (succeeded, said) = Server::skiff(&Vec::from_iter(line.split(' ')));
        assert!(!succeeded && said.contains("has format 999"), "{command}: {said}");
        assert_eq!(listing(), before, "{command}");
    }
}
