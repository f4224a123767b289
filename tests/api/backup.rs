//! Scheduled and manual snapshots, stored locally and on an S3 server.
//!
//! The S3 server is PyPI's `moto`, which checks every signature as Amazon does; `tests/run.sh` installs it.
//! `SKIFF_MOTO_PYTHON` names another Python that has it.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use serde_json::json;
use skiff_harness::process::Process;
use skiff_harness::wait::Wait;

use crate::server::Server;

const BUCKET: &str = "skiff";
const WAIT: Wait = Wait::secs(60).every_ms(200);

struct S3Server {
    _process: Process,
    endpoint: String,
    access_key: String,
    secret_key: String,
}

impl S3Server {
    fn start() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let own = root.join("target/moto/bin/python3");
        let default = if own.exists() { own.into() } else { "python3".into() };
        let mut command = Command::new(std::env::var_os("SKIFF_MOTO_PYTHON").unwrap_or(default));
        command
            .arg(root.join("tests/api/s3_server.py"))
            .arg(BUCKET)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = Process::spawn(&mut command);
        let mut line = String::new();
        BufReader::new(process.stdout()).read_line(&mut line).expect("a line");
        let words: Vec<&str> = line.split_whitespace().collect();
        let [port, access_key, secret_key] = words[..] else {
            panic!("moto does not start: run tests/run.sh, or `pip install 'moto[s3]' flask flask-cors`")
        };
        let (access_key, secret_key) = (access_key.to_owned(), secret_key.to_owned());
        Self { _process: process, endpoint: format!("127.0.0.1:{port}"), access_key, secret_key }
    }

    fn flags(&self) -> Vec<String> {
        self.flags_for(BUCKET, &self.secret_key)
    }

    fn flags_for(&self, bucket: &str, secret: &str) -> Vec<String> {
        vec![
            "--s3".to_owned(),
            "--s3-insecure".to_owned(),
            format!("--s3-endpoint={}", self.endpoint),
            format!("--s3-bucket={bucket}"),
            format!("--s3-access-key={}", self.access_key),
            format!("--s3-secret-key={secret}"),
        ]
    }
}

fn skiff(args: &[&str], more: &[String]) -> (bool, String) {
    let more = more.iter().map(String::as_str);
    Server::skiff(&args.iter().copied().chain(more).collect::<Vec<_>>())
}

fn done(args: &[&str], more: &[String]) -> String {
    let (done, said) = skiff(args, more);
    assert!(done, "{args:?}: {said}");
    said
}

/// Names in a listing, newest first.
fn names(listing: &str) -> Vec<String> {
    listing.lines().filter_map(|line| line.split_whitespace().last().map(str::to_owned)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_snapshots_are_taken_and_pruned_locally_and_in_s3() {
    let s3 = S3Server::start();
    let flags = s3.flags();
    let own = ["--snapshot-schedule-cron=@every 1s", "--snapshot-retention=2", "--snapshot-name=tick"];
    let all: Vec<&str> = own.into_iter().chain(flags.iter().map(String::as_str)).collect();
    let mut server = Server::start_with(&all).await;
    let said = server.administer(&["snapshot", "save", "--name=by-hand"]);
    assert!(said.contains("uploaded to s3://skiff/by-hand-it-"), "{said}");
    let listed = || names(&done(&["snapshot", "list"], &flags));
    let first = listed().into_iter().filter(|name| name.starts_with("tick-")).max();
    WAIT.until("a later one is there", async || {
        listed().into_iter().filter(|name| name.starts_with("tick-")).max() > first
    })
    .await;
    WAIT.until_ok("no more than two are kept", async || {
        let ticks: Vec<String> = listed().into_iter().filter(|name| name.starts_with("tick-")).collect();
        if ticks.len() == 2 { Ok(()) } else { Err(format!("the bucket has {ticks:?}")) }
    })
    .await;
    assert!(
        listed().iter().any(|name| name.starts_with("by-hand-it-")),
        "retention applies only to scheduled snapshots"
    );
    server.kill();

    let here = format!("--data-dir={}", server.data().display());
    // The data directory knows the bucket too.
    let mut local = names(&done(&["snapshot", "list", &here], &[]));
    assert!(local.iter().any(|name| name.starts_with("tick-")), "{local:?}");
    local.retain(|name| name.starts_with('/'));
    assert!((3..=4).contains(&local.len()) && local.iter().all(|name| name.ends_with(".snapshot.gz")), "{local:?}");
    let newest = listed().remove(0);
    let said = done(&["snapshot", "verify", &newest, &here], &flags);
    assert!(said.contains("is valid"), "{said}");
    done(&["snapshot", "prune", "--keep=1", &here], &flags);
    assert_eq!(listed().len(), 1);
    assert!(!server.data().join("server/snapshots").join(format!("{newest}.download")).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_snapshot_is_uploaded_in_parts_and_restored_elsewhere() {
    let s3 = S3Server::start();
    let flags = s3.flags();
    let own = ["--disable-snapshots", "--snapshot-compress=false"];
    let all: Vec<&str> = own.into_iter().chain(flags.iter().map(String::as_str)).collect();
    let server = Server::start_with(&all).await;
    let maps: Api<ConfigMap> = Api::default_namespaced(server.admin().await);
    for n in 0..20 {
        let text: String = (0..900_000u32).map(|at| char::from(b'a' + ((at * (n + 7)) >> 5) as u8 % 26)).collect();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("m{n}")}, "data": {"text": text}});
        maps.create(&PostParams::default(), &serde_json::from_value(map).expect("a ConfigMap")).await.expect("a write");
    }
    server.administer(&["snapshot", "save"]);
    let name = names(&done(&["snapshot", "list"], &flags)).remove(0);

    let dir = tempfile::tempdir().expect("a directory");
    let there = format!("--data-dir={}", dir.path().join("data").display());
    let token = format!("--token={}", server.read("server/token").trim());
    done(&["server", "--cluster-reset", "--from", &name, &there, &token], &flags);
    let said = done(&["snapshot", "restore", &name, &there], &flags);
    let revision: u64 =
        said.lines().next().and_then(|line| line.rsplit(' ').next()).expect("a revision").parse().expect("a number");
    let known = maps.get("m19").await.expect("a map").metadata.resource_version.expect("a revision");
    assert!(revision >= 1_000_000_000 + known.parse::<u64>().expect("a number"), "a restore advances the revision");

    // Restoring only the objects of another cluster requires its token too.
    let mut other = Server::start_with(&["--disable-snapshots"]).await;
    other.kill();
    let here = format!("--data-dir={}", other.data().display());
    let (restored, said) = skiff(&["snapshot", "restore", &name, "--other-cluster", &here], &flags);
    assert!(!restored && said.contains("encrypted with the server token"), "{said}");
    other.launch().await;
    let maps: Api<ConfigMap> = Api::default_namespaced(other.admin().await);
    assert!(maps.get_opt("m1").await.expect("a response").is_none(), "the state is unchanged");
    other.kill();
    done(&["snapshot", "restore", &name, "--other-cluster", &here, &token], &flags);
    other.launch().await;
    let maps: Api<ConfigMap> = Api::default_namespaced(other.admin().await);
    assert!(maps.get_opt("m1").await.expect("a response").is_some());
}

#[test]
fn s3_errors_suggest_a_fix() {
    let s3 = S3Server::start();
    let (listed, said) = skiff(&["snapshot", "list"], &s3.flags_for(BUCKET, "wrong-and-never-shown"));
    assert!(!listed && said.contains("SignatureDoesNotMatch") && said.contains("--s3-secret-key"), "{said}");
    assert!(!said.contains("wrong-and-never-shown"), "{said}");
    let (listed, said) = skiff(&["snapshot", "list"], &s3.flags()[..4]);
    assert!(!listed && said.contains("--s3-access-key"), "{said}");
    let (listed, said) = skiff(&["snapshot", "list"], &s3.flags_for("nowhere", &s3.secret_key));
    assert!(!listed && said.contains("NoSuchBucket") && said.contains("create the bucket"), "{said}");
    let dir = tempfile::tempdir().expect("a directory");
    let here = format!("--data-dir={}", dir.path().display());
    let (opened, said) = skiff(&["snapshot", "verify", "not-there.snapshot", &here], &s3.flags());
    assert!(!opened && said.contains("NoSuchKey"), "{said}");
}
