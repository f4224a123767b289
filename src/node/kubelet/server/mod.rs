//! The kubelet's HTTPS API: logs, exec, attach, port-forward, statistics and metrics.
//!
//! HTTP/1.1 only, since streaming uses connection upgrades.

mod access;
mod answer;
mod cadvisor;
mod cluster_images;
mod configuration;
mod credential;
mod exec;
mod forward;
mod images;
mod local_volumes;
mod log_search;
mod node_logs;
mod numbers;
mod post;
pub(crate) mod route;
pub mod sockets;
mod streams;
mod summary;
mod volume_jobs;
mod volume_mirror;
pub mod websocket;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use skiff_security::tls::ChainVerifier;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use self::access::{Access, Peer};
use self::answer::{Answer, Failure, bytes, text};
use self::credential::Credential;
use self::route::{Place, Query, Route};
use self::websocket::Wanted;
use super::config::ServingTls;
use super::context::ContextRef;
use super::pods::manager::Pods;
use super::pods::seen::{Instance, Seen};
use super::static_pods::mirror;
use super::usage::network;
use super::usage::stats::{self, Storage};
use super::volume_jobs::Jobs;
use skiff_base::service::{Scope, status};
use skiff_cri::logs::line::Stream;
use skiff_cri::logs::read::{self, Options};
use skiff_object::tree::{json, to_tree};
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_pod::spec::NodePod;
use skiff_runtime::containerd::exec::Command;
use skiff_transport::listener::{self, Budget, Class};

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// Also the time that a connection may be idle.
const HEADERS_LIMIT: Duration = Duration::from_secs(32);
const RUN_LIMIT: Duration = Duration::from_secs(600);
const LOG_CHUNKS_MAX: usize = 16;
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot use the kubelet's certificate")]
    Tls(#[from] rustls::Error),
    #[error("cannot read the client CA")]
    Pem(#[from] rustls_pki_types::pem::Error),
    #[error("invalid client CA")]
    Authority(#[from] skiff_security::SecurityError),
    #[error("cannot listen on {address}; if k3s or another kubelet runs here, stop it or set --kubelet-port")]
    Listen { address: std::net::SocketAddr, source: std::io::Error },
}

pub struct Server {
    ctx: ContextRef,
    pods: Arc<Pods>,
    access: Arc<Access>,
    jobs: Arc<Jobs>,
    budget: Arc<Budget>,
    scope: Scope,
}

impl Server {
    pub fn new(ctx: ContextRef, pods: Arc<Pods>, scope: &Scope, gateway: Arc<dyn skiff_restic::Gateway>) -> Arc<Self> {
        let jobs = Jobs::start(scope, ctx.clone(), pods.clone(), gateway);
        let access = Arc::new(Access::new(ctx.clone()));
        let budget = Budget::new("kubelet", ctx.config.connection_limits);
        Arc::new(Self { ctx, pods, access, jobs, budget, scope: scope.child("kubelet server") })
    }

    /// Serves until the scope stops.
    pub async fn run(self: Arc<Self>) -> Result<(), ServeError> {
        let verifier = client_verifier(&self.ctx.config.tls)?;
        let acceptor = TlsAcceptor::from(Arc::new(tls_config(&self.ctx.config.tls, verifier.clone())?));
        let address = self.ctx.config.listen;
        let listener = TcpListener::bind(address).await.map_err(|source| ServeError::Listen { address, source })?;
        loop {
            let (tcp, _, place) = self.budget.accept(&listener).await;
            let server = self.clone();
            let acceptor = acceptor.clone();
            let verifier = verifier.clone();
            #[expect(clippy::disallowed_methods, reason = "one connection")]
            self.scope.spawn("kubelet connection", async move {
                tokio::select! {
                    () = server.connection(tcp, acceptor, &verifier, &place) => (),
                    () = place.closed() => (),
                    () = server.scope.stopping() => (),
                }
            });
        }
    }

    async fn connection(
        &self,
        tcp: TcpStream,
        acceptor: TlsAcceptor,
        verifier: &ChainVerifier,
        place: &Arc<listener::Place>,
    ) {
        let _ = tcp.set_nodelay(true);
        let Ok(Ok(tls)) = tokio::time::timeout(HANDSHAKE_LIMIT, acceptor.accept(place.meter(tcp))).await else {
            return;
        };

        // A handshake that resumes a session does not verify the certificate again.
        let chain = tls.get_ref().1.peer_certificates();
        let validity = chain.map(|chain| verifier.accepts_until(chain, self.ctx.now().as_secs()));
        let Ok(last_valid_secs) = validity.transpose() else { return };
        let credential = Credential::new(self.access.clone(), self.ctx.clock.clone(), last_valid_secs);

        let peer = Peer::of(chain.and_then(<[_]>::first));
        if peer.is_node_or_server() {
            place.identify(Class::Member, peer.source());
        }

        let service = service_fn(|request| self.serve(request, &peer, &credential, place).map(Ok::<_, !>));
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADERS_LIMIT);
        credential.limit(builder.serve_connection(TokioIo::new(tls), service).with_upgrades()).await;
    }

    async fn serve(
        &self,
        request: Request<Incoming>,
        peer: &Peer,
        credential: &Arc<Credential>,
        place: &listener::Place,
    ) -> Answer {
        let path = request.uri().path();
        if path == skiff_runtime::images::peers::PATH && peer.is_node_or_server() {
            let query = Query::parse(request.uri().query().unwrap_or_default());
            return Box::pin(images::serve(&self.ctx, &query)).await.unwrap_or_else(Failure::into_answer);
        }
        if let Err(failure) = self.access.check(peer, request.method(), path, request.headers()).await {
            return failure.into_answer();
        }
        // Only now: any pod has a token that authenticates, and few have one that is authorized.
        place.identify(Class::User, peer.source());

        credential.set_token(peer.token(request.headers()));
        let answer = match Route::parse(path) {
            Some(route) => self.answer(route, request, credential).await.unwrap_or_else(Failure::into_answer),
            None => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        };

        // The idle connection of a scraper must cause no reviews of its token.
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS && answer.body().size_hint().exact().is_some() {
            credential.set_token(None);
        }
        answer
    }

    async fn answer(
        &self,
        route: Route,
        request: Request<Incoming>,
        credential: &Arc<Credential>,
    ) -> Result<Answer, Failure> {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let cri = &self.ctx.cri;
        let internal = |error: skiff_cri::client::CriError| Failure::internal(error.to_string());
        match route {
            Route::Healthz => status::check().map(|()| text(StatusCode::OK, "ok")).map_err(Failure::internal),
            Route::Pods => Ok(answer::json(&self.pod_list())),
            Route::RunningPods => Ok(answer::json(&self.running_pods())),
            Route::Configuration => Ok(answer::json(&configuration::of(&self.ctx))),
            Route::Summary => {
                let has_disks = !query.flag("only_cpu_and_memory");
                let storage = if has_disks { Storage::All } else { Storage::Nothing };
                let measured = stats::take(&self.ctx, &self.pods, storage).await.map_err(internal)?;
                let claims =
                    if has_disks { self.ctx.volumes.mounts.measure(&self.ctx.volumes).await } else { Vec::new() };
                let ctx = self.ctx.clone();
                let system = Scope::blocking(move || summary::system_containers(&ctx, ctx.now())).await;
                Ok(answer::json(&summary::summary(&self.ctx, &measured, &claims, system)))
            }
            Route::Metrics => {
                let (ctx, pods) = (self.ctx.clone(), self.pods.clone());
                let claims = ctx.volumes.mounts.measure(&ctx.volumes).await;
                let own = Scope::blocking(move || numbers::own(&ctx, &pods, &claims)).await;
                Ok(answer::numbers(own + &self.ctx.config.children.metrics().await))
            }
            Route::HealthMetrics => Ok(answer::numbers(numbers::slis(&self.ctx).await)),
            Route::ResourceMetrics => {
                let measured = stats::take(&self.ctx, &self.pods, Storage::Nothing).await.map_err(internal)?;
                Ok(answer::numbers(numbers::resource(&measured)))
            }
            Route::GroupMetrics => {
                let measured = stats::take(&self.ctx, &self.pods, Storage::WritableLayers).await.map_err(internal)?;
                let ctx = self.ctx.clone();
                Ok(answer::numbers(Scope::blocking(move || cadvisor::page(&ctx, &measured)).await))
            }
            Route::ProbeMetrics => {
                let mut text = String::new();
                self.ctx.probe_counts.write(&mut text);
                Ok(answer::numbers(text))
            }
            Route::LocalVolumes => local_volumes::serve(&self.ctx, request).await,
            Route::LogSearch => log_search::serve(&self.ctx, request).await,
            Route::VolumeJobs => Box::pin(volume_jobs::serve(&self.jobs, request)).await,
            Route::VolumeMirror => volume_mirror::serve(&self.ctx, request).await,
            Route::ClusterImages => Box::pin(cluster_images::answer(&self.ctx, &self.scope, request)).await,
            Route::ImageUpload => Box::pin(cluster_images::receive(&self.ctx, &self.scope, request)).await,
            Route::ImageBlob => Box::pin(images::blob(&self.ctx, query.get("digest").unwrap_or_default())).await,
            Route::ListeningSockets => self.listening_sockets(request).await,
            Route::Logs(place) => self.logs(&place, &query),
            Route::NodeLogs(path) => node_logs::serve(self.ctx.paths.pod_logs.with_file_name(""), &path, &query).await,
            Route::Exec(place) => {
                let id = self.running(&place)?;
                let wanted = wanted(&query);
                let stderr = wanted.stderr && !wanted.tty;
                let command = query.all("command");
                let may_lose_input = wanted.stdin && !wanted.tty && self.ctx.has_containerd();
                if may_lose_input && streams::has_current_protocol(request.headers()) {
                    let own = Command::prepare(cri.channel(), &self.ctx.paths.run, &id, &command).await;
                    let own = own.map_err(|error| Failure::internal(error.to_string()))?;
                    return streams::exec_with_input(&self.scope, credential.clone(), request, own, wanted);
                }
                let url =
                    cri.exec(&id, command, wanted.tty, wanted.stdin, wanted.stdout, stderr).await.map_err(internal)?;
                streams::exec(&self.scope, credential.clone(), request, &url, wanted).await
            }
            Route::Attach(place) => {
                let id = self.running(&place)?;
                let mut wanted = wanted(&query);
                // Attach uses the container's `tty`, not that of the request.
                let (pod, _) = self.find(&place.namespace, &place.pod, place.uid.as_deref())?;
                wanted.tty = pod.container(&place.container).is_some_and(|(_, container)| container.tty);
                let stderr = wanted.stderr && !wanted.tty;
                let url = cri.attach(&id, wanted.stdin, wanted.tty, wanted.stdout, stderr).await.map_err(internal)?;
                streams::exec(&self.scope, credential.clone(), request, &url, wanted).await
            }
            Route::PortForward { namespace, pod, uid } => {
                let (_, seen) = self.find(&namespace, &pod, uid.as_deref())?;
                let sandbox = seen.sandboxes.first().filter(|sandbox| sandbox.is_ready);
                let sandbox = sandbox.ok_or_else(|| Failure::bad_request(format!("pod {pod:?} is not running")))?;
                let ports = query.all("port").iter().filter_map(|port| port.parse().ok()).collect();
                let url = cri.port_forward(&sandbox.id, ports).await.map_err(internal)?;
                streams::port_forward(&self.scope, credential.clone(), request, &url).await
            }
            Route::Run(place) => {
                let id = self.running(&place)?;
                let command: Vec<String> = query.get("cmd").unwrap_or_default().split(' ').map(str::to_owned).collect();
                let done = cri.exec_sync(&id, &command, RUN_LIMIT).await.map_err(internal)?;
                let output = [done.stdout, done.stderr].concat();
                Ok(bytes(StatusCode::OK, "text/plain", output.into()))
            }
        }
    }

    async fn listening_sockets(&self, request: Request<Incoming>) -> Result<Answer, Failure> {
        let body = post::body(request, sockets::BODY_BYTES_MAX).await?;
        let wanted: Vec<sockets::Wanted> =
            serde_json::from_slice(&body).map_err(|error| Failure::bad_request(error.to_string()))?;
        let pods: Vec<_> = wanted.iter().map(|it| self.find(&it.namespace, &it.name, Some(&it.uid)).ok()).collect();

        let ctx = self.ctx.clone();
        let found = Scope::blocking(move || {
            let pid_of = |(pod, seen): (Arc<NodePod>, Arc<Seen>)| network::processes(&ctx, &pod, &seen).next();
            sockets::of_processes(pods.into_iter().map(|pod| pod.and_then(pid_of)))
        });
        Ok(answer::json(&to_tree(&found.await)))
    }

    fn pod_list(&self) -> Tree {
        let snap = self.ctx.cache.snapshot();
        let pods = snap.pods_on_node(&self.ctx.config.node_name);
        let items: Vec<Tree> = pods.iter().map(|pod| pod.object().tree()).collect();
        json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items })
    }

    /// `/runningpods`: pods in the container runtime, including unknown ones.
    fn running_pods(&self) -> Tree {
        let item = |(pod, seen): (Arc<NodePod>, Arc<Seen>)| {
            let containers: Vec<Tree> =
                seen.running().map(|one| json!({ "name": one.name, "image": one.image, "resources": {} })).collect();
            json!({
                "metadata": { "name": pod.name(), "namespace": pod.namespace(), "uid": pod.uid() },
                "spec": { "containers": containers },
                "status": {},
            })
        };
        let runs = |(_, seen): &(Arc<NodePod>, Arc<Seen>)| seen.sandboxes.iter().any(|sandbox| sandbox.is_ready);
        let items: Vec<Tree> = self.pods.all().into_iter().filter(runs).map(item).collect();
        json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items })
    }

    fn find(&self, namespace: &str, pod: &str, uid: Option<&str>) -> Result<(Arc<NodePod>, Arc<Seen>), Failure> {
        let snap = self.ctx.cache.snapshot();
        let found = self.pods.find(namespace, pod).filter(|(found, _)| {
            route::means_pod(uid, found.uid(), mirror::of(&snap, found).map(|mirror| mirror.meta().uid()))
        });
        found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("pod does not exist: {pod}_{namespace}")))
    }

    /// The ID of a running container.
    fn running(&self, place: &Place) -> Result<String, Failure> {
        let (_, seen) = self.find(&place.namespace, &place.pod, place.uid.as_deref())?;
        let running = seen.newest(&place.container).filter(|instance| instance.is_running());
        let missing = || format!("unable to upgrade connection: container not found ({:?})", place.container);
        running.map(|instance| instance.id.clone()).ok_or_else(|| Failure::internal(missing()))
    }

    fn logs(&self, place: &Place, query: &Query) -> Result<Answer, Failure> {
        let (pod, seen) = self.find(&place.namespace, &place.pod, place.uid.as_deref())?;
        let instance = instance_for_logs(&pod, &seen, place, query.flag("previous"))?;
        let since_seconds = query.number::<u64>("sinceSeconds").map(|secs| self.ctx.now() - Duration::from_secs(secs));
        let options = Options {
            follow: query.flag("follow"),
            tail_lines: query.number("tailLines"),
            since: since_seconds.or_else(|| query.get("sinceTime").and_then(Timestamp::parse)),
            timestamps: query.flag("timestamps"),
            limit_bytes: query.number("limitBytes"),
            stream: match query.get("stream") {
                Some("Stdout") => Some(Stream::Stdout),
                Some("Stderr") => Some(Stream::Stderr),
                _ => None,
            },
        };
        let (out, chunks) = mpsc::channel(LOG_CHUNKS_MAX);
        let path = instance.log_path.clone().into();
        let (id, pods, place) = (instance.id.clone(), self.pods.clone(), place.clone());
        let is_running = move || {
            let found = pods.find(&place.namespace, &place.pod);
            found.is_some_and(|(_, seen)| seen.instance(&id).is_some_and(Instance::is_running))
        };
        #[expect(clippy::disallowed_methods, reason = "one response")]
        self.scope.spawn("log", async move {
            if let Err(error) = read::send(path, options, is_running, out.clone()).await {
                let _ = out.send(Ok(Bytes::from(format!("failed to open log file: {error}\n")))).await;
            }
        });
        let frames = futures_util::stream::unfold(chunks, |mut chunks| async {
            let chunk: std::io::Result<Bytes> = chunks.recv().await?;
            Some((chunk.map(Frame::data), chunks))
        });
        let mut answer = Response::new(BodyExt::boxed(StreamBody::new(frames)));
        answer.headers_mut().insert("Content-Type", http::HeaderValue::from_static("text/plain"));
        Ok(answer)
    }
}

fn wanted(query: &Query) -> Wanted {
    Wanted {
        stdin: query.flag("input"),
        stdout: query.flag("output"),
        stderr: query.flag("error"),
        tty: query.flag("tty"),
    }
}

/// The container whose log is requested.
fn instance_for_logs<'a>(
    pod: &NodePod,
    seen: &'a Seen,
    place: &Place,
    previous: bool,
) -> Result<&'a Instance, Failure> {
    let (name, container) = (&place.pod, &place.container);
    if pod.container(container).is_none() {
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            format!("container {container:?} not found in pod {:?}", pod.display()),
        ));
    }
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    let mut reported = lists.iter().flat_map(|list| pod.status.items(list));
    let reported = reported.find(|status| status.text("name") == container);
    let last = reported.map(|status| status.text("lastState.terminated.containerID")).unwrap_or_default();
    let by_status = last.split_once("://").and_then(|(_, id)| seen.instance(id));
    if previous {
        return by_status.or_else(|| seen.previous(container)).ok_or_else(|| {
            Failure::bad_request(format!("previous terminated container {container:?} in pod {name:?} not found"))
        });
    }
    seen.newest(container).ok_or_else(|| {
        let reason = reported.map(|status| status.text("state.waiting.reason")).unwrap_or_default();
        let why = match reason {
            "ErrImagePull" | "ImagePullBackOff" => "trying and failing to pull image",
            "" => "ContainerCreating",
            reason => reason,
        };
        Failure::bad_request(format!("container {container:?} in pod {name:?} is waiting to start: {why}"))
    })
}

fn client_verifier(tls: &ServingTls) -> Result<Arc<ChainVerifier>, ServeError> {
    let authorities: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(tls.client_ca_pem.as_bytes()).collect();
    Ok(Arc::new(ChainVerifier::new(&authorities?)?.allow_unauthenticated()))
}

fn tls_config(tls: &ServingTls, verifier: Arc<ChainVerifier>) -> Result<rustls::ServerConfig, ServeError> {
    let provider = skiff_security::tls::provider();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(tls.serving.clone());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}
