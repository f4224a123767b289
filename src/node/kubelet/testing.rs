//! A kubelet's context in a temporary directory, with a scripted container runtime. It has no cgroups, and runs no loops.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::*;
use crate::config::ServingTls;
use crate::plugins::server;
use skiff_base::clock::ManualClock;
use skiff_client::{Backend, WatchSelector, WatchStream};
use skiff_network::KernelNames;
use skiff_network::replication::Links;
use skiff_object::kind::POD;
use skiff_object::{
    Answer, Call, Kind, List, Object, ObjectRef, Reason, Reply, Revision, Status, Tree, TreePath, User, Verb,
};
use skiff_restic::Body;
use skiff_runtime::images::context::ImageSources;
use skiff_security::ca::{Authority, Subject};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_transport::listener::{Limits, WhenFull};

const NOW: i64 = 1_800_000_000;
/// For what a test waits for.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A gateway that reaches no repository.
pub struct NoServer;

impl skiff_restic::Gateway for NoServer {
    fn send(&self, _: http::Request<Body>) -> BoxFuture<'_, std::io::Result<http::Response<Body>>> {
        Box::pin(async { Err(std::io::ErrorKind::NotConnected.into()) })
    }
}

/// The encoded response to a call of CRI. An empty one has the defaults of all fields.
pub type RuntimeAnswer = Result<Vec<u8>, tonic::Status>;

pub struct TestNode {
    pub ctx: ContextRef,
    pub scope: Scope,
    pub clock: Arc<ManualClock>,
    api: Arc<Objects>,
    _dir: tempfile::TempDir,
}

struct Runtime<F>(F);

/// Objects that never change. A patch is answered with the object as it is.
struct Objects {
    objects: Vec<ObjectRef>,
    patches: Mutex<usize>,
}

impl TestNode {
    /// `runtime` gets the name of a method, such as `ListContainers`, and its encoded request.
    pub async fn new(
        objects: Vec<ObjectRef>,
        runtime: impl Fn(&str, &[u8]) -> RuntimeAnswer + Send + Sync + 'static,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let scope = Scope::root("test");
        let clock = ManualClock::starting_at(i128::from(NOW) * 1_000_000_000);
        let config = config_in(dir.path());

        let socket_dir = dir.path().to_owned();
        let mut serving = Box::pin(async move { server::serve(&socket_dir, &Runtime(runtime)).await.unwrap() });
        // The first poll binds the socket.
        assert!((&mut serving).now_or_never().is_none());
        #[expect(clippy::disallowed_methods, reason = "the test fails without it")]
        scope.spawn("runtime", serving);
        let cri = Cri::connect(config.runtime_socket()).await.unwrap();

        let api = Arc::new(Objects { objects, patches: Mutex::default() });
        let client = Client::new(api.clone(), User::named("test", &[]), "test");
        let cache = Cache::start(&scope, client.clone(), clock.clone(), vec![WatchSelector::all(&POD)]);
        cache.synced().await;

        // The lease lists no pod.
        let gate = failover::Gate::default();
        gate.renew(&skiff_failover::fence::Renewal::none(Default::default()));
        let startup = Startup {
            facts: Facts::read(dir.path(), config.pods_max),
            recorder: EventRecorder::start(&scope, client.clone(), clock.clone(), "kubelet", "n1"),
            config,
            client,
            cache,
            clock: clock.clone(),
            pressures: Arc::new(evict::pressure::Pressures::lasting(Duration::ZERO)),
            obstacle: Default::default(),
            devices: Default::default(),
            shutdown: Arc::new(Shutdown::new(Default::default(), Default::default(), no_replicas())),
            runtime: Default::default(),
            settled: None,
            gateway: Arc::new(NoServer),
            gate,
            missing_directories: Default::default(),
            scope: scope.clone(),
        };
        let mut ctx = Arc::into_inner(context(&startup, cri).await).unwrap();
        ctx.cgroups = None;
        ctx.paths.run = dir.path().join("run");
        ctx.volumes.paths = ctx.paths.clone();
        std::fs::create_dir_all(ctx.paths.pods()).unwrap();
        Self { ctx: Arc::new(ctx), scope, clock, api, _dir: dir }
    }

    /// With a runtime that has no pods.
    pub async fn with(objects: Vec<ObjectRef>) -> Self {
        Self::new(objects, |_, _| Ok(Vec::new())).await
    }

    /// How many patches the API has received.
    pub fn patches(&self) -> usize {
        *self.api.patches.lock()
    }
}

impl<F: Fn(&str, &[u8]) -> RuntimeAnswer + Sync> server::Service for Runtime<F> {
    fn answer<'a>(&'a self, method: &'a str, request: &'a [u8]) -> BoxFuture<'a, RuntimeAnswer> {
        let answer = match method.strip_prefix("/runtime.v1.").and_then(|rest| rest.split_once('/')) {
            Some((_, name)) => (self.0)(name, request),
            None => Err(tonic::Status::unimplemented(method)),
        };
        Box::pin(async { answer })
    }
}

impl Objects {
    fn reply(&self, call: &Call) -> Result<Reply, Status> {
        let key = call.target.key();
        let mut objects = self.objects.iter().filter(|object| object.key().resource() == key.resource()).cloned();
        if call.verb == Verb::List {
            return Ok(Reply::List(List { items: objects.collect(), revision: Revision(1), ..List::default() }));
        }

        let object = objects.find(|object| *object.key() == key).ok_or_else(|| Status::new(Reason::NotFound, "no"))?;
        *self.patches.lock() += usize::from(call.verb == Verb::Patch);
        Ok(Reply::Object { object, created: false })
    }
}

impl Backend for Objects {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move { Ok(Answer { reply: self.reply(&call)?, warnings: Vec::new() }) })
    }

    fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async { Ok(stream::pending().boxed()) })
    }
}

/// Its UID is its name, and its namespace is `default` if it has one.
pub fn object(kind: &Kind, name: &str, mut tree: Tree) -> ObjectRef {
    let key = kind.key(if kind.namespaced { "default" } else { "" }, name);
    tree.set("metadata.namespace", key.namespace());
    tree.set("metadata.name", name);
    tree.set("metadata.uid", name);
    Object::new(key, Revision(1), tree.to_string().into())
}

pub fn pod_of(object: &ObjectRef) -> skiff_pod::spec::NodePod {
    skiff_pod::spec::NodePod::parse(object.tree().to_string().as_bytes()).unwrap()
}

fn config_in(dir: &Path) -> Config {
    let authority = Authority::open(&dir.join("ca"), &dir.join("ca.key"), "ca", NOW).unwrap();
    let tls = ServingTls {
        serving: DynamicCertificate::new(authority.issue(&Subject::client("n1", "nodes"), NOW).unwrap()).unwrap(),
        client: None,
        client_ca_pem: authority.pem().to_owned(),
        to_kubelets: Arc::new(skiff_security::tls::client_config(authority.pem(), None).unwrap()),
    };
    let children = skiff_sandbox::Options {
        dir: dir.join("children"),
        log_level: String::new(),
        log_format: String::new(),
        memory_bytes: 0,
    };
    std::fs::write(dir.join("resolv.conf"), "").unwrap();

    Config {
        node_name: "n1".into(),
        node_ips: watch::channel(vec![Ipv4Addr::LOCALHOST.into()]).1,
        external_ips: Vec::new(),
        cloud: Default::default(),
        labels: Vec::new(),
        taints: Vec::new(),
        control_plane: false,
        data_dir: dir.to_owned(),
        defaults: skiff_runtime::defaults::Defaults::Fixed,
        root_dir: None,
        cluster_dns: Vec::new(),
        cluster_domain: "cluster.local".into(),
        runtime_endpoint: Some(dir.join(server::SOCKET)),
        default_runtime: None,
        pause_image: None,
        images: ImageSources::default(),
        logging: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        connection_limits: Limits::anonymous(1, 1, WhenFull::Refuse),
        tls,
        pods_max: 110,
        settings: settings(),
        ready_file: None,
        reserved: Default::default(),
        given: Default::default(),
        cgroup_driver: None,
        version: String::new(),
        children: skiff_sandbox::Children::adopt(children),
        host_resolv_conf: dir.join("resolv.conf"),
        has_external_cni: false,
        problems: skiff_base::problems::Problems::in_dir(dir),
    }
}

fn settings() -> settings::Settings {
    settings::Settings {
        static_pods: None,
        unsafe_sysctls: Vec::new(),
        has_default_seccomp: false,
        restart_delay_max: Duration::from_secs(300),
        heartbeat_interval: Duration::from_secs(10),
        limits: Default::default(),
        eviction: Default::default(),
        image_collection: images::collect::Policy {
            high_percent: 85,
            low_percent: 80,
            age_min: Duration::ZERO,
            unused_max: None,
        },
        parallel_pulls_max: 1,
        credential_providers: Vec::new(),
        log_rotation: logs::rotate::Policy { bytes_max: 1 << 20, files_max: 2 },
        protects_kernel_defaults: true,
        containerd: Default::default(),
        shutdown: Default::default(),
        host_devices: Vec::new(),
        reserved_cpus: None,
    }
}

pub fn no_replicas() -> Arc<Replicas> {
    let links = Links::new("n1".into(), KernelNames::of(None), Default::default(), "/nonexistent".as_ref());
    Arc::new(Replicas::new(links.into()))
}
