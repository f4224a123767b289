//! What counts as a problem, and how a report looks.

use expect_test::expect;

use super::process::{Process, unit_in};
use super::report::{
    ApiState, Certificate, Datastore, DiskUsage, Machine, MachineRole, Problem, Report, Server, ServerRole,
    ServerState, Severity, SnapshotFile, Snapshots,
};
use super::{problems, text};
use skiff_cluster::certificate::list::Validity;
use skiff_diagnosis::Diagnosis;
use skiff_object::tree::json;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree};

use ServerRole::{Leader, Learner, Voter, Witness};
use ServerState::{Down, Up};

fn node(name: &str, conditions: Tree) -> ObjectRef {
    let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
    let status = json!({"conditions": conditions, "addresses": addresses, "nodeInfo": {"kubeletVersion": "v1"}});
    Object::new(Key::of("nodes", "", name), Revision(1), json!({"status": status}).to_string().into())
}

fn servers(all: &[(ServerRole, ServerState)]) -> Vec<Server> {
    let server = |(&(role, state), number): (&(ServerRole, ServerState), u32)| {
        let address = format!("192.0.2.{number}:6443");
        Server { name: format!("n{number}"), address, version: "v1".into(), role, state }
    };
    all.iter().zip(1..).map(server).collect()
}

fn reasons(problems: impl IntoIterator<Item = Problem>) -> String {
    let shown = |it: Problem| format!("{:?} {} {}", it.severity, it.reason, it.subject).trim_end().to_owned();
    problems.into_iter().map(shown).collect::<Vec<_>>().join(", ")
}

fn process(role: &str) -> Process {
    let record = json!({"role": role, "name": "n1", "version": "v1", "url": "", "settings": [], "unit": "skiff"});
    serde_json::from_str(&record.to_string()).unwrap()
}

#[test]
fn servers_need_a_leader_and_a_reserve() {
    let check = |all: &[_]| reasons(problems::of_servers(&servers(all), Datastore::Embedded));
    assert_eq!(check(&[(Leader, Up)]), "");
    assert_eq!(check(&[(Leader, Up), (Learner, Up)]), "");
    assert_eq!(check(&[(Leader, Up), (Voter, Up), (Witness, Up)]), "");
    assert_eq!(check(&[(Leader, Up), (Voter, Up)]), "Warning NoFaultTolerance");
    assert_eq!(
        check(&[(Leader, Up), (Voter, Up), (Witness, Down)]),
        "Error ServerDown server/n3, Warning NoFaultTolerance"
    );
    assert_eq!(check(&[(Voter, Up), (Voter, Down)]), "Error NoLeader, Error ServerDown server/n2");

    let mut two = servers(&[(Leader, Up), (Voter, Up)]);
    two[1].version = "v2".into();
    assert_eq!(reasons(problems::of_servers(&two, Datastore::Etcd)), "Warning VersionSkew");
}

#[test]
fn conditions_of_nodes_are_problems() {
    let check = |ready: &str, kind: &str, reason: &str, message: &str| {
        let other = json!({"type": kind, "status": "True", "reason": reason, "message": message});
        reasons(
            problems::of_nodes(&[node("a", json!([other, {"type": "Ready", "status": ready}]))], &process("server")).1,
        )
    };
    assert_eq!(check("True", "SomebodysOwn", "", ""), "");
    assert_eq!(check("True", "DiskPressure", "", ""), "Error DiskPressure node/a");
    assert_eq!(check("Unknown", "DiskPressure", "", ""), "Error NodeNotReady node/a");
    assert_eq!(check("True", "HostProblem", "CgroupsMissing", "no pids"), "Warning HostProblem node/a");
    assert_eq!(check("True", "HostProblem", "UnfitHostNft", "too old"), "Warning HostProblem node/a");
    assert_eq!(check("True", "HostProblem", "CgroupsMissing", "no pids. Also, any text"), "Warning HostProblem node/a");
}

#[test]
fn no_firewall_is_blamed_while_a_machine_is_silent() {
    let ready = json!({"type": "Ready", "status": "True"});
    let blocked = json!({"type": "HostProblem", "status": "True", "reason": "PodNetworkIncomplete"});
    let silent = json!({"type": "MachineSilent", "status": "True"});
    let nodes = [node("a", json!([blocked, ready.clone()])), node("b", json!([silent, ready]))];

    let check = |nodes: &[ObjectRef]| reasons(problems::of_nodes(nodes, &process("server")).1);
    assert_eq!(check(&nodes[..1]), "Error HostProblem node/a");
    assert_eq!(check(&nodes), "Error MachineSilent node/b");
}

#[test]
fn a_large_cluster_gives_a_small_report() {
    let all: Vec<_> = (0..300).map(|number| node(&format!("n{number}"), json!([]))).collect();
    let (nodes, found) = problems::of_nodes(&all, &process("server"));
    assert_eq!((nodes.total, nodes.ready, nodes.items.len(), found.len()), (300, 0, 100, 101));
    assert_eq!(found[100].message, "nodes have 200 more problems");
}

#[test]
fn remedies_of_certificates_fit_the_machine() {
    let remedy = |name: &str, role: &str| {
        let certificate = Certificate { name: name.into(), expires: None, status: Validity::Expired };
        problems::of_certificate(&certificate, &process(role)).unwrap().remedy
    };
    assert!(remedy("client-admin", "server").contains("`skiff certificate rotate`"));
    assert!(remedy("client-kubelet", "agent").contains("--token"));
    assert!(remedy("server-ca", "agent").contains("rotate-ca"));
}

#[test]
fn a_filling_disk_is_a_warning_and_a_full_one_an_error() {
    let check = |used_percent, available_bytes| {
        reasons(problems::of_disk(&DiskUsage { path: "/".into(), capacity_bytes: 1, available_bytes, used_percent }))
    };
    assert_eq!(
        [check(84, 1 << 30), check(85, 1 << 30), check(99, 1)],
        ["", "Warning DiskAlmostFull", "Error DiskFull"]
    );
}

#[test]
fn a_service_is_named_in_the_remedy() {
    assert_eq!(unit_in("0::/system.slice/skiff-agent.service/skiff\n").as_deref(), Some("skiff-agent"));
    assert_eq!(unit_in("1:cpu:/\n0::/init.scope\n"), None);

    let remedy = problems::not_running(&process("server")).remedy;
    assert!(remedy.contains("`journalctl -u skiff -n 50`") && remedy.contains("`systemctl start skiff`"), "{remedy}");
}

#[test]
fn a_report_is_one_screen() {
    let hours = |hours: i64| Timestamp::from_secs(1_800_000_000 + hours * 3_600);
    let machine = Machine { name: "n1".into(), role: MachineRole::Server, data_dir: "/d".into(), running: true };
    let last = SnapshotFile { name: "s".into(), time: hours(-9), bytes: 48_213 };
    let lost =
        json!([{"type": "Ready", "status": "Unknown", "message": "silent\u{1b}[2J", "lastTransitionTime": hours(-1)}]);
    let all = [node("n1", json!([{"type": "Ready", "status": "True"}])), node("n2", lost)];
    let (nodes, found) = problems::of_nodes(&all, &process("server"));

    let mut report = Report {
        version: "v1".into(),
        api: ApiState { url: "https://192.0.2.1:6443".into(), reachable: true },
        datastore: Some(Datastore::Embedded),
        servers: servers(&[(Leader, Up), (Voter, Up)]),
        nodes: Some(nodes),
        snapshots: Some(Snapshots { directory: "/s".into(), count: 5, last: Some(last), next: Some(hours(3)) }),
        certificates: vec![Certificate { name: "admin".into(), expires: Some(hours(7_200)), status: Validity::Valid }],
        disk: Some(DiskUsage { path: "/d".into(), capacity_bytes: 0, available_bytes: 21 << 30, used_percent: 34 }),
        ..Report::of(machine, hours(0))
    };
    report.add(problems::of_servers(&report.servers, Datastore::Embedded));
    assert!(report.healthy);
    report.add(found);
    assert!(!report.healthy);

    expect![[r#"
        Version:      v1
        Machine:      n1, server, running
        API:          https://192.0.2.1:6443, reachable
        Datastore:    embedded
        Nodes:        1 of 2 Ready
        Snapshots:    5, the last 9h ago (47.1 KiB), the next in 3h
        Certificates: admin expires first, in 300d
        Disk:         /d is 34% full, 21.0 GiB free

        SERVER   ROLE     STATE   ADDRESS          VERSION
        n1       leader   up      192.0.2.1:6443   v1
        n2       voter    up      192.0.2.2:6443   v1

        NODE   STATUS     ADDRESS     VERSION
        n2     NotReady   192.0.2.1   v1
        n1     Ready      192.0.2.1   v1

        error:   node n2 is not Ready since 2027-01-15T07:00:00Z: silent [2J
                 Run `skiff status` on n2. If the machine is gone for good: `skiff node remove n2`.
        warning: 2 of 2 voting servers are up: the next failure stops all writes
                 Add a server or a witness.
    "#]]
    .assert_eq(&text::render(&report));
}

#[test]
fn a_diagnosis_that_saw_too_little_does_not_say_that_all_is_well() {
    let blind = Diagnosis { not_checked: vec!["pods".into()], ..Diagnosis::default() };
    let overwhelmed = Diagnosis { incomplete: true, ..Diagnosis::default() };
    for found in [blind, overwhelmed] {
        assert!(text::diagnosis(&found).starts_with("Cannot tell"));
    }
    assert_eq!(text::diagnosis(&Diagnosis::default()), "No problems.\n");
}

#[test]
fn the_reason_of_a_machines_problem_decides_its_severity() {
    let severity = |reason: &str| problems::of_host("n", reason, "few files. Also, more").severity;
    assert_eq!(severity(skiff_ingress::node::UNUSABLE_PORT), Severity::Warning);
    assert_eq!(severity("OfALaterRelease"), Severity::Error);
}
