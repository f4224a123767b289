//! Decides what is a problem, how severe it is, and what the operator can do.
//!
//! An error is something that does not work now. A warning is something that will stop working, or leaves no reserve.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::process::Process;
use super::report::{
    Certificate, Datastore, DiskUsage, MachineRole, NodeRow, Nodes, Problem, Published, Server, ServerRole,
    ServerState, Severity,
};
use skiff_base::health;
use skiff_base::service::status as tasks;
use skiff_base::version::Skew;
use skiff_client::ObjectView;
use skiff_cluster::certificate::list::Validity;
use skiff_failover::suspicion;
use skiff_ingress::node::UNUSABLE_PORT;
use skiff_kubelet::failover::{CANNOT_FENCE, LEASE_REFUSED};
use skiff_kubelet::images::collect::HIGH_PERCENT;
use skiff_kubelet::logs::forward::NOT_FORWARDED;
use skiff_kubelet::node::host;
use skiff_network::nft::{SOURCE_FILTER_FAILS, UNFIT_HOST_NFT};
use skiff_network::overlay::PEERS_UNREACHABLE;
use skiff_object::ObjectRef;
use skiff_object::view::{Condition, Node};
use skiff_store::{Health, Store};
use skiff_volumes::disk::{Disk, FREE_BYTES_MIN};

pub const NO_LEADER: &str = "NoLeader";
pub const REJECTED: &str = "ServerRejected";
pub const TASK_CRASHED: &str = "TaskCrashed";
/// Limit of the listed nodes, and of their problems.
const NODES_MAX: usize = 100;
/// Nodes write their own conditions.
const MESSAGE_CHARS_MAX: usize = 2_000;
const PUBLISHED_MAX: usize = 20;
const REASON_BYTES_MAX: usize = 64;
const FREE_SPACE: &str = "Free some space; `skiff crictl rmi --prune` removes unused images.";

pub fn not_running(process: &Process) -> Problem {
    let what = if process.role == MachineRole::Agent { "skiff agent" } else { "skiff server" };
    let start = process.unit.as_ref().map_or("start it".to_owned(), |unit| format!("run `systemctl start {unit}`"));
    match &process.failure {
        Some(failure) => {
            let message = format!("{what} is not running. It ended with: {failure}");
            Problem::error("NotRunning", message, format!("Correct that, and {start}."))
        }
        None => {
            let remedy = format!("If it was not stopped on purpose, see {}. Then {start}.", process.log());
            Problem::error("NotRunning", format!("{what} is not running"), remedy)
        }
    }
}

/// For a process that runs a node.
pub fn of_registration(nodes: &[ObjectRef], process: &Process) -> Option<Problem> {
    let name = &process.name;
    let remedy = format!("If it was deleted, restart skiff. Otherwise see {}.", process.log());
    let problem = Problem::error("NodeNotRegistered", format!("the cluster has no node {name}"), remedy);
    nodes.iter().all(|node| node.key().name() != name).then(|| problem.about("node", name))
}

/// What the tasks and components of this process have published.
pub fn of_components() -> Vec<Problem> {
    let crashed = tasks::check().err().map(|why| {
        let remedy = "Please report this bug, with the file that `skiff status --bundle` writes.";
        Problem::error(TASK_CRASHED, format!("tasks are {why}"), remedy)
    });
    let of_fault = |health::Finding { fault, message }: health::Finding| Problem {
        severity: if fault.is_error { Severity::Error } else { Severity::Warning },
        cause: fault.reason.to_owned(),
        ..Problem::error(host::CONDITION, message, fault.remedy)
    };
    crashed.into_iter().chain(health::current().into_iter().map(of_fault)).collect()
}

pub fn of_damages(store: &Store) -> Vec<Problem> {
    let remedy = "Check the disk; it may be failing.";
    store.damages().borrow().iter().map(|damage| Problem::warning("StoreDamaged", damage.to_string(), remedy)).collect()
}

pub fn of_store(store: &Store, datastore: Datastore) -> Option<Problem> {
    let health = store.health().borrow().clone();
    Some(match health {
        Health::Good => return None,
        Health::DiskFull if datastore != Datastore::Embedded => Problem::error(
            "StoreReadOnly",
            "the store rejects writes: etcd has no space left",
            "Delete objects or raise etcd's `--quota-backend-bytes`, then run `etcdctl defrag --cluster` and `etcdctl alarm disarm`.",
        ),
        Health::DiskFull => Problem::error(
            "StoreReadOnly",
            format!("the store rejects writes: its disk has no space or no inodes left ({})", store.device()),
            FREE_SPACE,
        ),
        Health::DiskHung => Problem::error(
            "StoreReadOnly",
            format!("the store cannot write: its disk does not answer ({})", store.device()),
            "Check the disk (`dmesg`), and replace it if this lasts.",
        ),
        Health::LogFailed { reason } => {
            let message = format!("the store rejects writes: {reason} ({})", store.device());
            Problem::error(
                "StoreReadOnly",
                message,
                "Unless that names a remedy, check the disk (`dmesg`), then restart skiff.",
            )
        }
        Health::Unreachable { reason } => {
            let remedy =
                "Check etcd and `--datastore-endpoint`. If you have replaced the certificates for etcd, restart skiff.";
            Problem::error("DatastoreUnreachable", format!("etcd does not respond: {reason}"), remedy)
        }
    })
}

pub fn of_virtual_ip(ip: IpAddr, obstacle: &str) -> Problem {
    let message = format!("this server cannot hold the virtual IP {ip}: {obstacle}");
    Problem::warning("VirtualIpUnusable", message, "Correct `--control-plane-vip`.")
}

pub fn rejected(why: &str) -> Problem {
    let remedy = "The other servers may be healthy without this one. Run `skiff status` on one of them.";
    Problem::error(REJECTED, format!("the other servers answer: {why}"), remedy)
}

pub fn of_servers(servers: &[Server], datastore: Datastore) -> Vec<Problem> {
    let mut problems = Vec::new();
    let has_leader = servers.iter().any(|server| server.role == ServerRole::Leader);
    // With etcd, the servers have no quorum of their own, and a follower is not always told who leads.
    if !has_leader && datastore == Datastore::Embedded {
        problems.push(no_leader(servers));
    }

    for Server { name, address, version, .. } in servers.iter().filter(|server| server.state == ServerState::Down) {
        if let Some(skew) = Skew::with_version(version) {
            problems.push(refused_version("ServerDown", "server", name, skew).about("server", name));
            continue;
        }
        let message = format!("server {name} does not respond at {address}");
        let remedy =
            format!("Run `skiff status` on {name}. If the machine is gone for good: `skiff node remove {name}`.");
        problems.push(Problem::error("ServerDown", message, remedy).about("server", name));
    }
    if has_leader && datastore == Datastore::Embedded {
        problems.extend(of_quorum(servers));
    }

    let versions: BTreeSet<&str> = servers.iter().map(|it| it.version.as_str()).filter(|it| !it.is_empty()).collect();
    if versions.len() > 1 {
        let message = format!("the servers run different versions: {}", Vec::from_iter(versions).join(", "));
        problems.push(Problem::warning("VersionSkew", message, "Upgrade the remaining servers, one at a time."));
    }
    problems
}

/// The version is the last one that the machine has reported. It may have been switched off since.
fn refused_version(reason: &str, role: &str, name: &str, skew: Skew) -> Problem {
    let message = format!("{role} {name} is refused for its version");
    Problem::error(reason, message, format!("Upgrade it, because {skew}."))
}

pub fn no_leader(servers: &[Server]) -> Problem {
    // The refused servers may have a leader among themselves, and a reset would split the cluster.
    if let Some(skew) = servers.iter().find_map(|server| Skew::with_version(&server.version)) {
        let message = "this server has no leader, since it refuses other servers for their version";
        return Problem::error(NO_LEADER, message, format!("Do not reset the cluster: {skew}."));
    }
    Problem::error(NO_LEADER, "no server is the leader, so all writes fail", without_leader(servers))
}

/// Silence does not prove that a server is gone, and a reset beside running servers splits the cluster.
fn without_leader(servers: &[Server]) -> &'static str {
    let voters = || servers.iter().filter(|server| server.role != ServerRole::Learner);
    if voters().filter(|server| server.state == ServerState::Up).count() > voters().count() / 2 {
        "Enough servers are up, and elect one: try again in a moment. If this lasts, raise `--election-timeout`."
    } else {
        "Start more than half of the voting servers. If they run at new addresses, restart this one with `--server` and \
         one of those. Only if they are gone for good, follow \"A lost quorum\" in docs/tasks/high-availability.md."
    }
}

fn of_quorum(servers: &[Server]) -> Option<Problem> {
    let voters = || servers.iter().filter(|server| server.role != ServerRole::Learner);
    let total = voters().count();
    let up = voters().filter(|server| server.state != ServerState::Down).count();
    if total == 1 || up != total / 2 + 1 {
        return None;
    }

    let message = format!("{up} of {total} voting servers are up: the next failure stops all writes");
    let remedy = match up == total {
        true => "Add a server or a witness.",
        false => "Start the servers that are down, or add a server or a witness.",
    };
    Some(Problem::warning("NoFaultTolerance", message, remedy))
}

/// `own` is the process that the report is about, whose log is known.
pub fn of_nodes(objects: &[ObjectRef], own: &Process) -> (Nodes, Vec<Problem>) {
    let mut nodes: Vec<_> =
        objects.iter().filter_map(|it| Some((it.key().name(), ObjectView::<Node>::new(it)?))).collect();
    nodes.sort_by_cached_key(|(name, node)| (node.is_ready(), *name));

    let mut problems = Vec::new();
    for (name, node) in &nodes {
        problems.extend(of_node(name, node, (own.name == *name).then_some(own)));
    }
    // Nodes probe a dead peer until it is not Ready, and would blame a firewall.
    if problems.iter().any(|problem| problem.reason == suspicion::CONDITION) {
        problems.retain(|problem| problem.cause != PEERS_UNREACHABLE);
    }
    if problems.len() > NODES_MAX {
        problems.sort_by_key(|problem| problem.severity);
        let rest = problems.split_off(NODES_MAX);
        let message = format!("nodes have {} more problems", rest.len());
        let more = Problem::error("MoreProblems", message, "Run `skiff kubectl get nodes`.");
        problems.push(Problem { severity: rest[0].severity, ..more });
    }

    let ready = nodes.iter().filter(|(_, node)| node.is_ready()).count();
    let items = nodes.iter().take(NODES_MAX).map(|(name, node)| row(name, node)).collect();
    (Nodes { total: nodes.len(), ready, items }, problems)
}

fn row(name: &str, node: &Node) -> NodeRow {
    NodeRow {
        name: name.to_owned(),
        ready: node.is_ready(),
        cordoned: node.spec.unschedulable,
        version: shortened(&node.status.node_info.kubelet_version),
        address: shortened(node.address("InternalIP").unwrap_or_default()),
    }
}

fn of_node(name: &str, node: &ObjectView<Node>, own: Option<&Process>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let ready = node.condition("Ready");
    if let Some(skew) = Skew::with_version(&node.status.node_info.kubelet_version).filter(|_| !node.is_ready()) {
        problems.push(refused_version("NodeNotReady", "node", name, skew));
    } else if !node.is_ready() {
        let since = ready.and_then(|it| it.last_transition_time).map(|time| format!(" since {time}"));
        let why = ready.map_or("it has not reported yet".to_owned(), |it| shortened(&it.message));
        let message = format!("node {name} is not Ready{}: {why}", since.unwrap_or_default());
        let remedy = match own {
            Some(own) => format!("See {}, and run `skiff check`.", own.log()),
            None => {
                format!("Run `skiff status` on {name}. If the machine is gone for good: `skiff node remove {name}`.")
            }
        };
        problems.push(Problem::error("NodeNotReady", message, remedy));
    } else if suspicion::is_silent(node) {
        let message = format!("the machine of node {name} does not answer");
        let remedy = format!("Check its power and its network. If it is gone for good: `skiff node remove {name}`.");
        problems.push(Problem::error(suspicion::CONDITION, message, remedy));
    }

    // The other conditions of a silent node are as old as its silence.
    if ready.is_none_or(|ready| ready.status != "Unknown") {
        let published = published_by(node);
        let active = node.status.conditions.iter().filter(|condition| condition.is_true());
        let is_published = |condition: &Condition| published.iter().any(|problem| problem.cause == condition.reason);
        let active = active.filter(|condition| condition.kind != host::CONDITION || !is_published(condition));
        problems.extend(active.filter_map(|condition| of_condition(name, condition)));
        // The report has read the files of its own machine.
        let is_of_process = |problem: &Problem| [host::CONDITION, TASK_CRASHED].contains(&problem.reason.as_str());
        problems.extend(published.into_iter().filter(|problem| own.is_none() || is_of_process(problem)));
    }
    problems.into_iter().map(|problem| problem.about("node", name)).collect()
}

fn published_by(node: &ObjectView<Node>) -> Vec<Problem> {
    let problems = Published::by(node).into_iter().flat_map(|it| it.problems).take(PUBLISHED_MAX);
    problems
        .filter(|problem| problem.reason.len().max(problem.cause.len()) <= REASON_BYTES_MAX)
        .map(|problem| Problem { message: shortened(&problem.message), remedy: shortened(&problem.remedy), ..problem })
        .collect()
}

fn of_condition(node: &str, condition: &Condition) -> Option<Problem> {
    let why = shortened(&condition.message);
    let evicts = |what: &str| format!("node {node} is short of {what}, and evicts pods");
    let (message, remedy) = match condition.kind.as_str() {
        host::CONDITION => return Some(of_host(node, &condition.reason, &why)),
        "DiskPressure" => (evicts("disk space or inodes"), FREE_SPACE),
        "MemoryPressure" => (evicts("memory"), "Find what uses it with `skiff kubectl top pods -A`, and set limits."),
        "PIDPressure" => (evicts("process IDs"), "Find what starts processes there, or raise `kernel.pid_max`."),
        "NetworkUnavailable" => (format!("node {node} has no pod network: {why}"), "See the log of that node."),
        _ => return None,
    };
    Some(Problem::error(&condition.kind, message, remedy))
}

/// What a node has found on its machine. The message has the remedy.
pub fn of_host(node: &str, reason: &str, message: &str) -> Problem {
    // Pods run in spite of these.
    let minor = [
        CANNOT_FENCE,
        LEASE_REFUSED,
        host::CGROUPS_MISSING,
        host::OPEN_FILES_LIMITED,
        NOT_FORWARDED,
        UNFIT_HOST_NFT,
        UNUSABLE_PORT,
        SOURCE_FILTER_FAILS,
    ];
    let problem = match minor.contains(&reason) {
        true => Problem::warning(host::CONDITION, message, ""),
        false => Problem::error(host::CONDITION, message, ""),
    };
    Problem { cause: reason.chars().take(REASON_BYTES_MAX).collect(), ..problem }.on("node", node)
}

pub fn of_certificate(certificate: &Certificate, process: &Process) -> Option<Problem> {
    let name = &certificate.name;
    let expires = certificate.expires.map(|time| time.to_string()).unwrap_or_default();
    let renew = match (name.ends_with("-ca"), process.role) {
        (true, _) => "Run `skiff certificate rotate-ca` on a server.",
        (false, MachineRole::Agent) => "Restart the agent with a valid `--token` while a server is reachable.",
        (false, MachineRole::Witness) => "Restart the witness, which renews it.",
        (false, _) => "Run `skiff certificate rotate`, or restart the server.",
    };

    let problem = match certificate.status {
        Validity::Valid => return None,
        Validity::Expiring => {
            Problem::warning("CertificateExpiring", format!("the certificate {name} expires at {expires}"), renew)
        }
        Validity::Expired => {
            Problem::error("CertificateExpired", format!("the certificate {name} expired at {expires}"), renew)
        }
        Validity::NotYetValid => {
            let message = format!("the certificate {name} is not valid yet");
            Problem::error("CertificateNotYetValid", message, "Set the clock of this machine.")
        }
        Validity::Unreadable => {
            let remedy = format!("Restore the file from a backup, or restart skiff and see {}.", process.log());
            Problem::error("CertificateUnreadable", format!("the certificate {name} cannot be read"), remedy)
        }
    };
    Some(problem.about("certificate", name))
}

/// Such a disk refuses new files with the message of a full one, however much space it has.
pub fn of_inodes(path: &str, disk: &Disk) -> Option<Problem> {
    let remedy = format!("Remove small files. `du --inodes -x {path}` counts those below the data directory.");
    disk.lacks_inodes()
        .then(|| Problem::error("DiskOutOfInodes", format!("the disk of {path} has run out of inodes"), remedy))
}

pub fn of_disk(disk: &DiskUsage) -> Option<Problem> {
    let DiskUsage { path, used_percent, available_bytes, .. } = disk;
    if *available_bytes < FREE_BYTES_MIN {
        return Some(Problem::error("DiskFull", format!("the disk of {path} is full"), FREE_SPACE));
    }
    let message = format!("the disk of {path} is {used_percent}% full");
    (*used_percent >= HIGH_PERCENT).then(|| Problem::warning("DiskAlmostFull", message, FREE_SPACE))
}

fn shortened(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).collect()
}
