//! `skiff status` with real servers: running, stopped, without a quorum, and as a bundle.

use std::io::Read;
use std::process::Command;

use k8s_openapi::api::core::v1::{Node, Secret};
use serde_json::{Value, json};
use skiff_harness::binary;
use skiff_harness::wait::Wait;

use super::server::Server;

/// The exit code and the report on the machine of `server`.
fn status(server: &Server) -> (Option<i32>, Value) {
    let mut command = Command::new(binary());
    command.args(["status", "-o", "json", "--config=/dev/null", "--data-dir"]).arg(server.data());
    let done = command.output().unwrap();
    (done.status.code(), serde_json::from_slice(&done.stdout).unwrap_or_else(|_| panic!("{done:?}")))
}

/// Without warnings, which depend on the disk of the machine.
fn errors(report: &Value) -> Vec<String> {
    let all = report["problems"].as_array().unwrap().iter().filter(|it| it["severity"] == "error");
    all.map(|it| format!("{} {}", it["reason"].as_str().unwrap(), it["subject"].as_str().unwrap()).trim().into())
        .collect()
}

async fn until_errors(server: &Server, expected: &[&str]) -> Value {
    let look = async || match status(server) {
        (code, report) if errors(&report) == expected => Ok((code, report)),
        (_, report) => Err(format!("{report:#}")),
    };
    let (code, report) = Wait::secs(60).every_ms(100).until_ok(&format!("the errors {expected:?}"), look).await;
    assert_eq!(code, Some(i32::from(!expected.is_empty())));
    report
}

async fn create<K>(api: kube::Api<K>, object: Value)
where
    K: Clone + std::fmt::Debug + serde::Serialize + serde::de::DeserializeOwned,
{
    api.create(&Default::default(), &serde_json::from_value(object).unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_server_is_described_running_and_stopped() {
    let mut server = Server::start().await;
    server.administer(&["snapshot", "save"]);
    let report = until_errors(&server, &[]).await;
    assert_eq!((&report["servers"][0]["role"], &report["snapshots"]["count"]), (&json!("leader"), &json!(1)));
    assert!(report["snapshots"]["next"].is_string() && report["certificates"][0]["status"] == "Valid", "{report:#}");
    assert!(server.administer(&["status"]).contains("it, server, running"));

    create::<Node>(kube::Api::all(server.admin().await), json!({"metadata": {"name": "lost"}})).await;
    until_errors(&server, &["NodeNotReady node/lost"]).await;

    // A second process must not take over the record of the first.
    server.fails();
    assert_eq!(status(&server).1["machine"]["running"], true);

    server.kill();
    let report = until_errors(&server, &["NotRunning"]).await;
    assert!(report["snapshots"]["last"].is_object() && report["disk"].is_object(), "{report:#}");
    let (succeeded, said) = server.ask(&["status"]);
    assert!(!succeeded && said.contains("not reachable"), "{said}");

    let _taken = std::net::TcpListener::bind(("127.0.0.1", server.port())).unwrap();
    server.fails();
    assert!(status(&server).1["problems"][0]["message"].as_str().unwrap().contains("cannot listen on"));
}

#[tokio::test]
async fn the_route_is_for_administrators() {
    let server = Server::start().await;
    let code = async |client: kube::Client| {
        let request = http::Request::get("/v1-skiff/status").body(Vec::new().into()).unwrap();
        client.send(request).await.unwrap().status().as_u16()
    };
    assert_eq!(code(server.admin().await).await, 200);
    assert_eq!(code(server.client(|it| it.auth_info.impersonate = Some("visitor".into())).await).await, 403);
    let anonymous = code(server.client(|it| it.auth_info = Default::default()).await).await;
    assert!([401, 403].contains(&anonymous), "{anonymous}");
}

#[tokio::test]
async fn every_member_tells_who_is_missing() {
    let first = Server::with("a", &[]).await;
    let mut second = first.joined_by("b").await;
    let mut witness = first.witnessed_by("w").await;
    let all_vote = |report: Value| report["servers"][1]["role"] == "voter" && report["servers"][2]["role"] == "witness";
    Wait::secs(60).every_ms(100).until("the witness votes", async || all_vote(status(&first).1)).await;
    for member in [&first, &second, &witness] {
        assert_eq!(until_errors(member, &[]).await["servers"].as_array().unwrap().len(), 3);
    }

    witness.kill();
    until_errors(&second, &["ServerDown server/w"]).await;
    assert_eq!(until_errors(&witness, &["NotRunning"]).await["api"]["reachable"], true);

    second.kill();
    until_errors(&first, &["NoLeader", "ServerDown server/b", "ServerDown server/w"]).await;
}

#[tokio::test]
async fn the_bundle_has_no_secrets() {
    let server = Server::start_with(&["--token=hush-1-token", "--agent-token=hush-2-token"]).await;
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"a": "hush-3"}});
    create::<Secret>(kube::Api::namespaced(server.admin().await, "default"), secret).await;
    let conditions = json!([{"type": "Ready", "status": "False", "message": "a program printed hush-1-token"}]);
    let node = json!({"metadata": {"name": "n", "annotations": {"a": "hush-4"}}, "status": {"conditions": conditions}});
    create::<Node>(kube::Api::all(server.admin().await), node).await;

    let file = server.path("bundle.tar.gz");
    let args = ["status", &format!("--bundle={}", file.display()), &format!("--data-dir={}", server.data().display())];
    let (succeeded, said) = Server::skiff(&args);
    assert!(succeeded, "{said}");

    let mut all = String::new();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(&file).unwrap()));
    for entry in archive.entries().unwrap() {
        entry.unwrap().read_to_string(&mut all).unwrap();
    }
    for expected in ["a program printed (redacted)", "agent-token=(redacted)", "apiserver_request", r#""name":"n""#] {
        assert!(all.contains(expected), "{expected}");
    }
    assert!(!all.contains("hush") && !all.contains("BEGIN"));
    assert!(!Server::skiff(&args).0, "an existing file is not replaced");
}
