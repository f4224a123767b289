//! The rules of the house, checked from the sources: where libraries may be used, what stays pure, that every
//! file says what it is for and is part of the program, and that the groups of crates are layers.

#[path = "tidy/erasure.rs"]
mod erasure;
#[path = "tidy/layers.rs"]
mod layers;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Where crates may be named, besides in tests. Another engine, consensus or client library should
/// be one folder away.
const FENCED_CRATES: &[(&str, &[&str])] = &[
    ("tonic", GRPC),
    ("prost", GRPC),
    ("tonic_prost", GRPC),
    ("instant_acme", &["src/addons/acme/https.rs", "src/addons/acme/order.rs"]),
    ("raft", &["src/control_plane/store/raft/"]),
    ("raft_engine", &["src/control_plane/store/raft/"]),
    ("sled", &["src/control_plane/store/disk/engine.rs"]),
    ("rtnetlink", &["src/node/network/netlink/", "src/node/network/proxy/conntrack/wire.rs"]),
    ("netlink_packet_wireguard", &["src/node/network/netlink/wireguard.rs"]),
    (
        "nftables",
        &[
            "src/node/network/nft/",
            "src/node/network/proxy/ruleset/",
            "src/node/network/policy/ruleset.rs",
            "src/node/network/policy/spoofing.rs",
            "src/node/network/boundary/rules.rs",
            "src/node/network/replication.rs",
        ],
    ),
    ("containerd_client", &["src/node/runtime/containerd/", "src/node/cri/client.rs"]),
    ("k8s_cri", &["src/node/kubelet/", "src/node/cri/", "src/node/runtime/", "src/cli/kubectl/crictl.rs"]),
    ("hickory_proto", &["src/node/network/dns/message.rs", "src/addons/acme/dns/message.rs"]),
    ("hickory_resolver", &["src/common/transport/resolver/name_server.rs"]),
    ("landlock", &["src/common/sandbox/sandbox.rs"]),
    ("seccompiler", &["src/common/sandbox/seccomp.rs"]),
    ("zbus", &["src/node/kubelet/cgroups/systemd.rs", "src/node/kubelet/shutdown/logind.rs"]),
];

const GRPC: &[&str] = &[
    "src/control_plane/store/etcd/",
    "src/node/kubelet/",
    "src/node/cri/",
    "src/node/runtime/",
    "src/node/volumes/",
    "src/common/security/encryption/kms.rs",
];

/// Calls that belong to one place.
const FENCED_CALLS: &[(&str, &[&str])] = &[
    ("tokio::spawn", &["src/common/base/service/"]),
    // The shim is a program of its own, without skiff's crates.
    ("spawn_blocking", &["src/common/base/service/", "src/node/shim/rootfs/mod.rs"]),
    ("SystemTime::now", &["src/common/base/clock.rs", "src/node/shim/"]),
    ("Timestamp::now", &["src/common/base/clock.rs"]),
    ("inotify::", &["src/common/base/watch.rs"]),
    ("/mountinfo", &["src/common/base/mounts.rs", "src/node/shim/volumes.rs"]),
    ("libyaml_safer", &["src/common/object/codec/yaml/"]),
    ("thread_rng", &[]),
    // Locks are parking_lot's, except for one field that releases have exported.
    ("PoisonError", &["src/control_plane/apiserver/node_sync/list.rs"]),
    ("from_os_rng", &["src/common/base/rand.rs"]),
    (
        "unsafe {",
        &[
            "src/common/base/service/priority.rs",
            "src/common/base/writers.rs",
            "src/node/kubelet/evict/memory/release.rs",
            "src/node/kubelet/failover/watchdog.rs",
            "src/node/volumes/syscalls.rs",
            "src/node/runtime/startup_code.rs",
            "src/node/shim/syscalls.rs",
        ],
    ),
    // Given a name, these call `getaddrinfo`, which crashes the static binary. The files here pass only IP addresses;
    // names go through `skiff_transport::resolver`. clippy.toml forbids the other ways into NSS.
    (
        "TcpStream::connect",
        &[
            "src/control_plane/apiserver/outgoing/test_webhook.rs",
            "src/common/sandbox/runtime.rs",
            "src/common/transport/connector.rs",
            "src/node/network/",
        ],
    ),
    (
        "TcpListener::bind",
        &[
            "src/control_plane/apiserver/loopback.rs",
            "src/common/base/test_port.rs",
            "src/control_plane/cluster/certificate_manager/test_server.rs",
            "src/cmd/",
            "src/cli/commands/check/",
            "src/cli/kubectl/verbs/port_forward.rs",
            "src/cli/kubectl/verbs/proxy.rs",
            "src/node/kubelet/server/mod.rs",
            "src/node/network/",
            "src/common/restic/relay.rs",
            "src/common/tunnel/relay.rs",
        ],
    ),
    (
        "UdpSocket::bind",
        &[
            "src/common/transport/resolver/",
            "src/cli/config/addresses.rs",
            "src/control_plane/cluster/cluster/beacon.rs",
            "src/addons/ingress/closed.rs",
            "src/node/kubelet/logs/forward/destination.rs",
            "src/node/network/",
        ],
    ),
    ("ToSocketAddrs", &[]),
    ("HttpConnector", &[]),
    ("TlsConnector", &["src/common/transport/connector.rs"]),
    ("std::process::exit", &["src/main.rs", "src/cli/kubectl/output.rs", "src/cmd/", "src/common/base/test_mounts.rs"]),
];

/// Files and folders without async, clock, IO or randomness.
const PURE: &[&str] = &[
    "src/addons/acme/hosts.rs",
    "src/addons/acme/plan.rs",
    "src/addons/acme/secret.rs",
    "src/addons/acme/state.rs",
    "src/addons/alerts/format.rs",
    "src/addons/alerts/ledger.rs",
    "src/cli/config/addresses/choice.rs",
    "src/cli/host/ranges/conflict.rs",
    "src/common/base/backoff.rs",
    "src/common/base/work_queue.rs",
    "src/common/failover/",
    "src/common/object/",
    "src/common/replication/",
    "src/common/settings/",
    "src/common/resources/",
    "src/backup/snapshots/name.rs",
    "src/cli/recovery/choice.rs",
    "src/cli/recovery/remote.rs",
    "src/backup/snapshots/lineage.rs",
    "src/backup/snapshots/selection.rs",
    "src/backup/snapshots/survey.rs",
    "src/backup/snapshots/timetable.rs",
    "src/cli/status/problems.rs",
    "src/cli/status/redact.rs",
    "src/cli/status/text.rs",
    "src/cli/status/volumes.rs",
    "src/cli/migrate/convert.rs",
    "src/cli/migrate/decrypt.rs",
    "src/cli/migrate/filter.rs",
    "src/cli/migrate/settings.rs",
    "src/common/security/encryption/rules.rs",
    "src/backup/volume_backup/relocation/admit.rs",
    "src/backup/volume_backup/relocation/failover.rs",
    "src/backup/volume_backup/relocation/pods.rs",
    "src/backup/volume_backup/relocation/request.rs",
    "src/backup/volume_backup/relocation/step.rs",
    "src/control_plane/store/command.rs",
    "src/control_plane/store/mvcc.rs",
    "src/control_plane/store/state.rs",
    "src/control_plane/store/range.rs",
    "src/control_plane/store/entry.rs",
    "src/control_plane/store/wire.rs",
    "src/control_plane/store/snapshot_state.rs",
    "src/control_plane/store/timeline.rs",
    "src/control_plane/store/ring.rs",
    "src/control_plane/store/topic.rs",
    "src/control_plane/store/etcd/layout.rs",
    "src/control_plane/store/etcd/txn.rs",
    "src/control_plane/store/etcd/mirror.rs",
    "src/control_plane/apiserver/request.rs",
    "src/control_plane/apiserver/negotiate.rs",
    "src/control_plane/apiserver/authz/",
    "src/control_plane/apiserver/flow/bootstrap.rs",
    "src/control_plane/apiserver/flow/config.rs",
    "src/control_plane/apiserver/flow/counters.rs",
    "src/control_plane/apiserver/flow/demand.rs",
    "src/control_plane/apiserver/flow/dropped.rs",
    "src/control_plane/apiserver/flow/matching.rs",
    "src/control_plane/apiserver/flow/queues.rs",
    "src/control_plane/apiserver/flow/shares.rs",
    "src/control_plane/apiserver/flow/shuffle.rs",
    "src/control_plane/apiserver/flow/width.rs",
    "src/common/client/indexer.rs",
    "src/common/client/label_index.rs",
    "src/common/client/quarantine/suspects.rs",
    "src/common/client/assumed.rs",
    "src/node/offline/collection.rs",
    "src/node/offline/needs.rs",
    "src/common/client/snapshot.rs",
    "src/common/client/volumes/",
    "src/control_plane/controllers/addons/declarations.rs",
    "src/control_plane/controllers/addons/draft.rs",
    "src/control_plane/controllers/deployment/",
    "src/control_plane/controllers/shared/",
    "src/control_plane/controllers/helm/",
    "src/control_plane/controllers/volumes/",
    "src/addons/diagnosis/",
    "src/cli/host/quoting.rs",
    "src/cli/host/templates.rs",
    "src/addons/ingress/expression.rs",
    "src/addons/ingress/feed.rs",
    "src/addons/ingress/matching.rs",
    "src/addons/ingress/path.rs",
    "src/addons/ingress/snippet.rs",
    "src/addons/ingress/spelling.rs",
    "src/addons/ingress/status.rs",
    "src/addons/ingress/table.rs",
    "src/addons/ingress/template.rs",
    "src/addons/ingress/translate/",
    "src/node/kubelet/pods/worker/state/",
    "src/common/restic/output.rs",
    "src/common/restic/sizing.rs",
    "src/control_plane/scheduler/plugins/",
    "src/control_plane/scheduler/cycle.rs",
    "src/node/shim/cgroup/stats.rs",
    "src/node/shim/exits.rs",
    "src/node/shim/flags.rs",
    "src/node/shim/rootfs/options.rs",
    "src/node/shim/stdio/destination.rs",
    "src/node/network/proxy/model.rs",
    "src/node/network/proxy/build.rs",
    "src/node/network/proxy/ruleset/",
    "src/node/network/dns/cache.rs",
    "src/node/network/dns/config.rs",
    "src/node/network/dns/corefile.rs",
    "src/node/network/dns/hosts.rs",
    "src/node/network/dns/rewrite.rs",
    "src/node/network/dns/template.rs",
    "src/node/network/dns/zone.rs",
    "src/node/network/firewall/remedy.rs",
    "src/addons/metrics_api/history.rs",
    "src/addons/metrics_api/reading.rs",
    "src/addons/metrics_api/samples.rs",
    "src/addons/metrics_api/usage.rs",
    "src/node/network/cni/config.rs",
    "src/node/network/lb/conflict.rs",
    "src/node/network/lb/election.rs",
    "src/node/network/lb/frame.rs",
    "src/node/network/overlay/peer.rs",
    "src/node/network/overlay/plan.rs",
    "src/node/network/policy/blocks.rs",
    "src/node/network/policy/ingress.rs",
    "src/node/network/policy/model.rs",
    "src/node/network/policy/ruleset.rs",
    "src/node/network/policy/sandboxes.rs",
    "src/node/network/policy/services.rs",
    "src/node/network/policy/spoofing.rs",
    "src/node/network/policy/system_pod.rs",
    "src/common/tunnel/choice.rs",
    "src/addons/upgrade/controller/",
    "src/common/volume_api/",
    "src/backup/volume_backup/catalog.rs",
    "src/backup/volume_backup/retention.rs",
    "src/backup/volume_backup/schedule.rs",
    "src/backup/volume_backup/target.rs",
];

/// What a pure file does not say.
const IMPURE: &[&str] = &[
    "tokio::",
    "async fn",
    ".await",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::env",
    "std::process",
    "Instant::now",
    "std::thread",
];

/// Not part of the program.
const BUILD_SCRIPT: &str = "src/common/resources/build.rs";

/// Files of a few lines more than this are two things.
const LINES_MAX: usize = 800;

struct Source {
    /// From the root of the package, with `/`.
    path: String,
    text: String,
}

impl Source {
    /// Lines of code outside comments and in-file tests, with their numbers.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut previous = "";
        let mut is_in_tests = false;
        let lines = self.text.lines().enumerate().filter(move |(_, line)| {
            // A module in another file, `mod tests;`, has no lines here, and more code may follow either kind.
            is_in_tests |= previous == "#[cfg(test)]" && line.contains("mod ") && line.ends_with('{');
            previous = line;
            let is_code = !is_in_tests;
            is_in_tests &= *line != "}";
            is_code
        });
        lines.map(|(n, line)| (n + 1, line.split("//").next().unwrap_or_default()))
    }

    fn is_test(&self) -> bool {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        name == "tests.rs" || name.ends_with("_tests.rs") || name == "testing.rs" || self.path.contains("/tests/")
    }

    fn is_at(&self, places: &[&str]) -> bool {
        places.iter().any(|place| self.path == *place || (place.ends_with('/') && self.path.starts_with(place)))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    let mut folders = vec![root().join("src")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                // A build of the shim leaves generated sources there.
                folders.extend(Some(path).filter(|path| !path.ends_with("src/node/shim/target")));
            } else if path.extension().is_some_and(|ending| ending == "rs") && !path.ends_with(BUILD_SCRIPT) {
                let text = fs::read_to_string(&path).unwrap();
                found.push(Source { path: path.strip_prefix(root()).unwrap().to_string_lossy().into_owned(), text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn report(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn code_after_a_test_module_is_checked() {
    let text = "#[cfg(test)]\nmod a;\nfn one() {}\n#[cfg(test)]\nmod b {\n    fn test() {\n    }\n}\nfn two() {}\n";
    let source = Source { path: String::new(), text: text.into() };
    let functions: Vec<_> = source.code().filter(|(_, line)| line.contains("fn ")).collect();
    assert_eq!(functions, [(3, "fn one() {}"), (9, "fn two() {}")]);
}

#[test]
fn tests_of_all_crates_resolve_the_same_features() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let workspace = read("Cargo.toml");
    let features = read("tests/features/Cargo.toml");

    let section = workspace.split("[workspace.dependencies]").nth(1).unwrap().split("\n[").next().unwrap();
    let names =
        section.lines().filter(|line| !line.starts_with('#')).filter_map(|line| Some(line.split_once(" = ")?.0));
    let is_listed = |name: &str| features.lines().any(|line| line.split(['.', ' ']).next() == Some(name));
    let missing = names.filter(|name| !name.starts_with("skiff-") && !is_listed(name));
    report(missing.map(|name| format!("tests/features/Cargo.toml does not depend on {name}")).collect());
}

#[test]
fn crates_and_calls_stay_behind_their_fences() {
    let mut problems = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (n, line) in source.code() {
            for (name, places) in FENCED_CRATES.iter().filter(|(_, places)| !source.is_at(places)) {
                let uses = [
                    format!("use {name}::"),
                    format!(" {name}::"),
                    format!("({name}::"),
                    format!("<{name}::"),
                    format!("&{name}::"),
                ];
                if uses.iter().any(|used| line.contains(used.as_str())) {
                    problems.push(format!("{}:{n}: the crate {name} belongs in {places:?}", source.path));
                }
            }
            for (call, places) in FENCED_CALLS.iter().filter(|(_, places)| !source.is_at(places)) {
                if line.contains(call) {
                    problems.push(format!("{}:{n}: {call} belongs in {places:?}", source.path));
                }
            }
        }
    }
    report(problems);
}

#[test]
fn pure_files_stay_pure() {
    let sources = sources();
    let mut problems = Vec::new();
    for place in PURE {
        if !sources.iter().any(|source| source.is_at(&[place])) {
            problems.push(format!("{place} is listed as pure and does not exist"));
        }
    }
    for source in sources.iter().filter(|source| source.is_at(PURE) && !source.is_test()) {
        for (n, line) in source.code() {
            if let Some(word) = IMPURE.iter().find(|word| line.contains(**word)) {
                problems.push(format!("{}:{n}: a pure file says {word}", source.path));
            }
        }
    }
    report(problems);
}

#[test]
fn every_file_says_what_it_is_for_and_is_not_two_things() {
    let mut problems = Vec::new();
    for source in sources() {
        if !source.text.starts_with("//!") {
            problems.push(format!("{}: does not open with //!", source.path));
        }
        let lines = source.text.lines().count();
        if lines > LINES_MAX {
            problems.push(format!("{}: {lines} lines; look for the two things in it", source.path));
        }
    }
    report(problems);
}

#[test]
fn every_file_is_part_of_the_program() {
    let mut reached: BTreeSet<PathBuf> = BTreeSet::new();
    let is_root = |path: &str| {
        ["/main.rs", "/lib.rs", "/bin/skiff-sim.rs", "/shim/tests/life_cycle.rs"].iter().any(|end| path.ends_with(end))
    };
    let roots = sources().into_iter().filter(|source| is_root(&source.path));
    let mut waiting: Vec<PathBuf> = roots.map(|source| root().join(source.path)).collect();
    while let Some(file) = waiting.pop() {
        let text = fs::read_to_string(&file).unwrap();
        let (folder, stem) = (file.parent().unwrap(), file.file_stem().unwrap().to_string_lossy().into_owned());
        let inside =
            if ["main", "lib", "mod"].contains(&stem.as_str()) { folder.to_owned() } else { folder.join(&stem) };
        let mut path = None;
        for line in text.lines().map(str::trim) {
            if let Some(named) = line.strip_prefix("#[path = \"") {
                path = Some(folder.join(named.trim_end_matches("\"]")));
            }
            let declared =
                line.strip_suffix(';').and_then(|line| line.split("mod ").nth(1).filter(|_| !line.starts_with("//")));
            let Some(name) = declared else { continue };
            let candidates = match path.take() {
                Some(path) => vec![path],
                None => vec![inside.join(format!("{name}.rs")), inside.join(name).join("mod.rs")],
            };
            waiting.extend(candidates.into_iter().filter(|file| file.exists()));
        }
        reached.insert(file);
    }
    let dead = sources().into_iter().filter(|source| !reached.contains(&root().join(&source.path)));
    report(dead.map(|source| format!("{}: no module declares it", source.path)).collect());
}

#[test]
fn the_tests_that_cover_advisories_exist() {
    let sources = sources();
    let mut tests = BTreeSet::new();
    for source in &sources {
        let lines: Vec<&str> = source.text.lines().map(str::trim).collect();
        let marked = lines.windows(2).filter(|pair| pair[0] == "#[test]" || pair[0].starts_with("#[tokio::test"));
        tests.extend(marked.filter_map(|pair| pair[1].split("fn ").nth(1)?.split('(').next()));
    }

    let page = fs::read_to_string(root().join("docs/development/advisories.md")).unwrap();
    let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| CVE-")).collect();
    assert!(!rows.is_empty());

    let mut problems = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [id, _, answer] = cells[..] else { panic!("not three cells: {row}") };
        // In the last cell, code that is a sentence in snake case names a test.
        let is_test_name = |code: &&str| code.matches('_').count() >= 3 && !code.contains([' ', '/', '.']);
        let named = answer.split('`').skip(1).step_by(2).filter(is_test_name);
        problems
            .extend(named.filter(|name| !tests.contains(name)).map(|name| format!("{id}: there is no test {name}")));
    }
    report(problems);
}

#[test]
fn nothing_is_left_half_done() {
    let mut problems = Vec::new();
    for source in sources() {
        for (n, line) in source.text.lines().enumerate() {
            for word in ["todo!(", "unimplemented!(", "allow(dead_code", "#[ignore", "dbg!("] {
                if line.contains(word) {
                    problems.push(format!("{}:{}: {word}", source.path, n + 1));
                }
            }
        }
    }
    report(problems);
}
