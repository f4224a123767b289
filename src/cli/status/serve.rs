//! A server's answer to `GET /v1-skiff/status`. It is computed from local state, so it needs no quorum.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::bucket::Bucket;
use super::credentials::Authorities;
use super::monitor::{ClusterProblems, Depth, Examiner, Monitor};
use super::process::Process;
use super::report::{ApiState, Datastore, Problem, Report, Server, ServerRole, ServerState};
use super::sole_copies::Backups;
use super::volumes::{self, Objects};
use super::{ALERT_TEST_PATH, DIAGNOSIS_PATH, PATH, alerts, failover, machine, members, pods, problems, workloads};
use skiff_apiserver::context::RequestContext;
use skiff_apiserver::extension::{self, Extension, Reply};
use skiff_backup::Backup;
use skiff_base::address;
use skiff_base::service::Scope;
use skiff_base::turns::Turns;
use skiff_client::ObjectView;
use skiff_cluster::cluster::AWAY_MS;
use skiff_cluster::cluster::{ClusterServer, MEMBERS, MemberView, failover_obstacle};
use skiff_cluster::join::server::JoinServer;
use skiff_config::ServerConfig;
use skiff_config::alike::Alike;
use skiff_config::components::TRAEFIK;
use skiff_config::shared::{Area, Shared};
use skiff_diagnosis::Diagnosis;
use skiff_object::kind::{
    LEASE, NODE, NODE_LEASE_NAMESPACE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, STORAGE_CLASS,
};
use skiff_object::view::Node;
use skiff_object::{Kind, ObjectRef, Status, User};
use skiff_recovery::drill;
use skiff_site_settings::{Current, restarting};
use skiff_store::{KeyRange, Role};
use skiff_volume_api::backups::{VOLUME_BACKUP, VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::replicated::REPLICATED_VOLUME;

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// A disk that hangs must not hold up the report about it.
const RESTIC_TIMEOUT: Duration = Duration::from_secs(1);
/// For all that grows with the objects of tenants. The client waits for five seconds.
const OBJECTS_TIMEOUT: Duration = Duration::from_secs(3);
/// Diagnoses at once. Every user may ask for one.
const DIAGNOSES_MAX: usize = 2;
/// Those of one party that run or wait. Each holds a seat of priority and fairness.
const DEMAND_MAX: usize = 8;

/// Returns what takes the snapshots now, or `None` if the state is in etcd.
pub type CurrentSnapshots = Box<dyn Fn() -> Option<Arc<Backup>> + Send + Sync>;

/// The parts of a server that share the API's port with the status.
pub struct Neighbours {
    pub joining: JoinServer,
    pub shared: Current,
    pub snapshots: CurrentSnapshots,
    pub other_routes: Router,
}

/// The routes of a [`JoinServer`] and of other components, and that of the status.
pub struct StatusServer {
    joining: Arc<JoinServer>,
    snapshots: CurrentSnapshots,
    other_routes: Router,
    process: Process,
    shared: Current,
    alike: Alike,
    bucket: watch::Receiver<Option<Arc<Bucket>>>,
    has_node: bool,
    is_safe_mode: bool,
    /// The file that has made this server a restore drill.
    drill_marker: Option<PathBuf>,
    /// For a server that has no member object yet.
    address: String,
    ingress: Option<workloads::Ingress>,
    diagnoses: Turns,
    monitor: Arc<Monitor>,
}

impl Extension for StatusServer {
    fn routes(self: Arc<Self>) -> Router {
        let own = Router::new().route(PATH, get(answer)).route(DIAGNOSIS_PATH, get(diagnosis));
        let own = own.route(ALERT_TEST_PATH, post(test_alerts)).with_state(self.clone());
        let own = extension::for_users(self.cluster().api.clone(), own);
        self.joining.clone().routes().merge(self.other_routes.clone()).merge(own)
    }

    fn metrics(&self) -> String {
        self.joining.metrics() + &self.monitor.metrics()
    }
}

impl Examiner for StatusServer {
    fn machine(&self) -> BoxFuture<'_, Vec<Problem>> {
        Box::pin(async {
            let ClusterServer { api, peer_client, .. } = self.cluster();
            let mut found = self.report_of_machine().await.problems;
            // No leader is there to tell of these.
            let lost_quorum = || api.store.is_leaderless().then(|| problems::no_leader(&[]));
            found.extend(peer_client.rejection().as_deref().map(problems::rejected).or_else(lost_quorum));
            found
        })
    }

    fn authorities(&self) -> Authorities {
        Authorities::of(&self.cluster().pki)
    }

    fn settings(&self) -> BoxFuture<'_, Option<members::Fingerprints>> {
        let alike = self.alike.clone();
        Box::pin(Scope::blocking(move || Some(alike.fingerprints())))
    }

    fn cluster(&self, depth: Depth) -> BoxFuture<'_, Option<ClusterProblems>> {
        Box::pin(async move {
            let api = &self.cluster().api;
            let deadline = Instant::now() + OBJECTS_TIMEOUT;
            let mut report = Report::of(machine::identity(&self.process, true), api.now());
            self.add_machines(&mut report).await.ok()?;
            if depth == Depth::Machines {
                report.add([not_examined("objects")]);
                let workloads = Diagnosis { incomplete: true, ..Diagnosis::default() };
                return Some(ClusterProblems { problems: report.problems, workloads, object_count: 0 });
            }

            let view = workloads::View::of(api, self.joining.client.user(), workloads::Query::default()).await.ok()?;
            // The other members send the alerts about their own problems.
            self.add_objects(&mut report, view.without_nodes(), deadline).await.ok()?;
            let state = api.store.state();
            let counts = [&POD, &NODE].map(|kind| state.range(&KeyRange::resource(&kind.resource())).count());
            let object_count = u32::try_from(counts.iter().sum::<usize>()).unwrap_or(u32::MAX);
            Some(ClusterProblems { problems: report.problems, workloads: report.workloads?, object_count })
        })
    }
}

async fn test_alerts(State(server): State<Arc<StatusServer>>, _: RequestContext) -> Result<Reply, Status> {
    server.monitor.test().await.map(Reply::text)
}

async fn answer(State(server): State<Arc<StatusServer>>, context: RequestContext) -> Result<Reply, Status> {
    let user = context.user.clone();
    Ok(Reply::json(&server.report(&user).await?))
}

async fn diagnosis(State(server): State<Arc<StatusServer>>, context: RequestContext) -> Result<Reply, Status> {
    let user = context.user.clone();
    let query = workloads::Query::of(&context.line)?;
    // Before the turn: an authorizer's webhook may be slow.
    let view = workloads::View::of(&server.cluster().api, &user, query).await?;

    let party = extension::party(&user);
    if server.diagnoses.demand(party) >= DEMAND_MAX {
        return Err(extension::too_many("too many diagnoses are waiting: try again later".to_owned()));
    }
    let turn = server.diagnoses.take(party).await;
    Ok(Reply::json(&view.diagnose(&server.cluster().api, server.ingress.clone(), Some(turn)).await?))
}

impl StatusServer {
    /// Creates the server, and starts the monitor behind alerts and metrics.
    pub fn start(scope: &Scope, config: &ServerConfig, neighbours: Neighbours) -> Arc<Self> {
        let server = Arc::new(Self::new(scope, config, neighbours));
        server.monitor.start(scope, server.clone(), Some(server.joining.client.clone()), &server.cluster().peer_client);
        server
    }

    fn new(scope: &Scope, config: &ServerConfig, neighbours: Neighbours) -> Self {
        let shared = neighbours.shared;
        let of_backups = |shared: &Shared| shared.values.only(&[Area::Backups]);
        Self {
            monitor: Monitor::new(config, neighbours.joining.cluster.api.store.clone(), shared.clone()),
            bucket: restarting(scope, "bucket", shared.clone(), of_backups, |_, it| Bucket::of(it).map(Arc::new)),
            shared,
            alike: config.alike.clone(),
            joining: Arc::new(neighbours.joining),
            snapshots: neighbours.snapshots,
            other_routes: neighbours.other_routes,
            process: Process::of_server(config),
            has_node: config.run_node,
            is_safe_mode: config.is_safe_mode,
            drill_marker: Some(drill::marker(&config.data_dir)).filter(|marker| marker.exists()),
            address: address::join_host_port(&config.advertise_address.to_string(), config.port),
            ingress: config
                .components
                .has(&TRAEFIK)
                .then(|| workloads::Ingress { cluster_domain: config.network.cluster_domain.clone() }),
            diagnoses: Turns::new(DIAGNOSES_MAX, 1),
        }
    }

    fn cluster(&self) -> &ClusterServer {
        &self.joining.cluster
    }

    fn shared(&self) -> Arc<Shared> {
        self.shared.borrow().clone()
    }

    async fn report(&self, user: &User) -> Result<Report, Status> {
        let deadline = Instant::now() + OBJECTS_TIMEOUT;
        let mut report = self.report_of_machine().await;
        let view = workloads::View::of(&self.cluster().api, user, workloads::Query::default()).await?;

        // The monitor leaves the bucket out, since each request to it may cost money.
        let bucket = self.bucket.borrow().clone();
        let of_bucket = async { bucket?.problem().await };
        let adding = async {
            self.add_machines(&mut report).await?;
            self.add_objects(&mut report, view, deadline).await
        };
        let (added, of_bucket) = tokio::join!(adding, of_bucket);
        report.add(of_bucket);
        let of_members = members::problems(added?, &report.problems);
        report.add(of_members);
        Ok(report)
    }

    async fn report_of_machine(&self) -> Report {
        let ClusterServer { api, peer_client, .. } = self.cluster();
        let now = api.now();
        let process = self.process.clone();
        let mut report = Scope::blocking(move || machine::report(&process, true, now)).await;
        let shared = self.shared();
        let schedule = shared.backup.schedule.as_ref().filter(|_| !self.is_safe_mode);
        if let (Some(snapshots), Some(schedule)) = (&mut report.snapshots, schedule) {
            snapshots.next = schedule.cron.next(now, &schedule.zone);
        }

        // The member object follows a change of the address.
        let member = peer_client.directory().stored(api.store.id());
        let address = member.map_or_else(|| self.address.clone(), |member| member.address);
        report.api = ApiState { url: format!("https://{address}"), reachable: true };
        if self.has_node && address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
            let message = format!("pods cannot reach the API server at the advertised address {address}");
            report.add([Problem::warning(
                "ApiOnLoopback",
                message,
                "Set `--node-ip`, or connect the machine to its network.",
            )]);
        }
        report.add(self.own_problems());
        report.add(super::credentials::problems(self.cluster()));
        for ip in &shared.load_balancer.control_plane_vip {
            report.add(skiff_network::lb::obstacle(*ip).await.map(|why| problems::of_virtual_ip(*ip, why)));
        }
        report.add(self.monitor.problems());
        if shared.volume_backups.is_some()
            && let Ok(Err(error)) = timeout(RESTIC_TIMEOUT, Scope::blocking(skiff_restic::installed)).await
        {
            report.add([Problem::error("ResticMissing", error.to_string(), "")]);
        }
        report
    }

    /// Adds what every server would report alike of servers and nodes.
    async fn add_machines(&self, report: &mut Report) -> Result<(), Status> {
        let ClusterServer { api, peer_client, .. } = self.cluster();
        if self.shared().certificates.is_some() {
            report.add(super::acme::problems(api));
        }

        let datastore = self.datastore();
        report.datastore = Some(datastore);
        report.servers = self.servers().await?;
        // The servers that reject this one only seem to be down.
        match peer_client.rejection() {
            Some(why) => report.add([problems::rejected(&why)]),
            None => report.add(problems::of_servers(&report.servers, datastore)),
        }

        let nodes = self.all(&NODE);
        report.add(problems::of_registration(&nodes, &self.process).filter(|_| self.has_node));
        let (nodes, found) = problems::of_nodes(&nodes, &self.process);
        report.nodes = Some(nodes);
        report.add(found);
        report.add(self.failover_obstacle().filter(|_| self.shared().failover).as_deref().map(failover::refused));
        report.add(failover::of_nodes(&self.nodes()));
        Ok(())
    }

    /// Adds the rest, which grows with the cluster. Returns what the other members say of themselves.
    async fn add_objects(
        &self,
        report: &mut Report,
        view: workloads::View,
        deadline: Instant,
    ) -> Result<Vec<members::Answer>, Status> {
        // The objects of a tenant must not cost the administrator the rest of the report.
        let (answers, of_leases, of_services, of_pods, of_volumes, of_workloads) = tokio::join!(
            timeout_at(deadline, members::ask(self.cluster(), &report.servers)),
            timeout_at(deadline, self.skews_of_nodes()),
            timeout_at(deadline, self.problem_of_services()),
            timeout_at(deadline, self.problems_of_pods()),
            timeout_at(deadline, self.problems_of_volumes()),
            timeout_at(deadline, view.diagnose(&self.cluster().api, self.ingress.clone(), None)),
        );
        // A member that is late is left out, as is one that does not answer.
        let answers = answers.unwrap_or_default();
        report.add(self.settings().await.and_then(|own| members::of_settings(&answers, &self.process.name, &own)));
        report.add(members::of_rotation(&answers, &self.authorities()));
        let mut skews = members::skews(&answers, &self.process.name);
        match of_leases {
            Ok(of_nodes) => skews.extend(of_nodes),
            Err(_) => report.add([not_examined("the clocks of nodes")]),
        }
        report.add(members::of_clocks(&skews));
        report.add(of_services.unwrap_or_else(|_| Some(not_examined("Services"))));
        report.add(of_pods.unwrap_or_else(|_| vec![not_examined("pods")]));
        report.add(of_volumes.unwrap_or_else(|_| vec![not_examined("volumes and their backups")]));

        let mut found = of_workloads.unwrap_or_else(|_| Ok(Diagnosis { incomplete: true, ..Diagnosis::default() }))?;
        // The problems of nodes are in the report already.
        found.problems.retain(|problem| problem.chain[0].kind != "Node");
        report.workloads = Some(found);
        Ok(answers)
    }

    async fn skews_of_nodes(&self) -> Vec<String> {
        let nodes = self.nodes();
        let state = self.cluster().api.store.state();
        Scope::blocking(move || {
            let ready = nodes.iter().filter(|node| node.is_ready());
            let leases = ready.filter_map(|node| state.get(&LEASE.key(NODE_LEASE_NAMESPACE, node.name())));
            leases.filter_map(members::skew_of_lease).collect()
        })
        .await
    }

    /// A restore, a migration or a change of the ranges can leave a Service with an address or a port that it must not have.
    async fn problem_of_services(&self) -> Option<Problem> {
        let api = self.cluster().api.clone();
        let faults = Scope::blocking(move || api.allocator.faults()).await;
        let first = faults.first()?;

        let key = first.service.key();
        let message = format!("Service {}/{}: {}", key.namespace(), key.name(), first.message);
        let remedy = if faults.len() > 1 { "The leader's log names more such faults." } else { "" };
        Some(Problem::warning("ServiceMisallocated", message, remedy))
    }

    fn failover_obstacle(&self) -> Option<String> {
        failover_obstacle(&self.cluster().api.store, self.cluster().peer_client.directory())
    }

    fn nodes(&self) -> Vec<ObjectView<Node>> {
        self.all(&NODE).iter().filter_map(ObjectView::new).collect()
    }

    fn all(&self, kind: &Kind) -> Vec<ObjectRef> {
        self.cluster().api.store.state().range(&KeyRange::resource(&kind.resource())).cloned().collect()
    }

    async fn problems_of_pods(&self) -> Vec<Problem> {
        let pods = self.all(&POD);
        let now = self.cluster().api.now();
        let nodes = self.nodes();
        let state = self.cluster().api.store.state();
        Scope::blocking(move || {
            let crowded = failover::of_replicas(&pods, &nodes, &|key| state.get(key).cloned());
            pods::problems(&pods).into_iter().chain(pods::of_networks(&pods, now)).chain(crowded).collect()
        })
        .await
    }

    async fn problems_of_volumes(&self) -> Vec<Problem> {
        let objects = Objects {
            volumes: self.all(&PERSISTENT_VOLUME),
            claims: self.all(&PERSISTENT_VOLUME_CLAIM),
            backups: self.all(&VOLUME_BACKUP),
            requests: [self.all(&VOLUME_MOVE), self.all(&VOLUME_RESTORE)].concat(),
            nodes: self.all(&NODE),
            replicated: self.all(&REPLICATED_VOLUME),
            classes: self.all(&STORAGE_CLASS),
        };

        let shared = self.shared();
        let node = self.process.name.clone();
        let now = self.cluster().api.now();
        Scope::blocking(move || volumes::problems(&objects, &Backups::of(shared.volume_backups.as_ref(), &node), now))
            .await
    }

    fn datastore(&self) -> Datastore {
        if self.cluster().api.store.is_external() { Datastore::Etcd } else { Datastore::Embedded }
    }

    fn own_problems(&self) -> Vec<Problem> {
        let ClusterServer { api, encryption, .. } = self.cluster();
        let mut found = Vec::from_iter(problems::of_store(&api.store, self.datastore()));

        found.extend(problems::of_components());
        if let Some(why) = encryption.as_ref().and_then(|it| it.keyring.health().err()) {
            let message = format!("a KMS plugin fails: {why}");
            found.push(Problem::error("KmsUnavailable", message, "Check the plugin and its socket."));
        }
        let snapshots = (self.snapshots)();
        if let Some(why) = snapshots.as_ref().and_then(|it| it.failure()) {
            let message = format!("the last scheduled snapshot failed: {why}");
            found.push(Problem::error("SnapshotFailed", message, "Correct that, then run `skiff snapshot save`."));
        }
        found.extend(snapshots.and_then(|it| super::snapshots::diverged(&it.diverged())));
        found.extend(problems::of_damages(&api.store));
        if let Some(marker) = &self.drill_marker {
            let message = "this server is a restore drill: it saves no snapshots or backups to the destination";
            let remedy = format!(
                "To make it the real cluster, stop the original for good, delete {} and restart this server.",
                marker.display()
            );
            found.push(Problem::warning("RestoreDrill", message, remedy));
        }
        if self.is_safe_mode {
            let message = "this server is in safe mode: it runs no controllers, scheduler or node";
            found.push(Problem::warning("SafeMode", message, "Restart it without `--safe-mode`."));
        }
        found
    }

    async fn servers(&self) -> Result<Vec<Server>, Status> {
        let (members, sees_all) = match self.members_of_leader().await {
            Some(members) => (members, true),
            // Servers without a leader ask each other for votes, so they too know who is there.
            None => (self.cluster().known_members().await?, self.leader().is_none()),
        };
        let mut servers: Vec<Server> = members.into_iter().map(|member| server(member, sees_all)).collect();
        servers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(servers)
    }

    /// The leader, if it is another server.
    fn leader(&self) -> Option<u64> {
        let store = &self.cluster().api.store;
        let role = *store.role().borrow();
        match role {
            Role::Follower { leader, .. } => leader.filter(|leader| *leader != store.id()),
            Role::Leader { .. } => None,
        }
    }

    async fn members_of_leader(&self) -> Option<Vec<MemberView>> {
        let asking = self.cluster().peer_client.post(self.leader()?, MEMBERS, Bytes::new());
        serde_json::from_slice(&tokio::time::timeout(LEADER_TIMEOUT, asking).await.ok()?.ok()?).ok()
    }
}

fn not_examined(what: &str) -> Problem {
    let message = format!("{what} could not be examined within {} s", OBJECTS_TIMEOUT.as_secs());
    Problem::warning(
        alerts::NOT_EXAMINED,
        message,
        "Try again. If this stays, look for a namespace with many large objects.",
    )
}

/// Unless the view `sees_all`, silence says nothing about a server.
fn server(view: MemberView, sees_all: bool) -> Server {
    let role = match view {
        MemberView { is_voter: false, .. } => ServerRole::Learner,
        _ if view.member.is_witness => ServerRole::Witness,
        MemberView { is_leader: true, .. } => ServerRole::Leader,
        _ => ServerRole::Voter,
    };
    let state = match view.heard_ago_ms {
        _ if view.is_restoring => ServerState::Restoring,
        Some(ms) if ms < AWAY_MS => ServerState::Up,
        _ if sees_all => ServerState::Down,
        _ => ServerState::Unknown,
    };

    let member = view.member;
    let name = if member.name.is_empty() { member.id } else { member.name };
    Server { name, address: member.address, version: member.version, role, state }
}
