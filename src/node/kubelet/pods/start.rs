//! Creates sandboxes and starts containers.

use std::fs;
use std::time::Duration;

use k8s_cri::v1::{PodSandboxConfig, RuntimeHandlerFeatures, StatusResponse};
use tokio::sync::Mutex;

use super::crun;
use super::env;
use super::env_file;
use super::hooks;
use super::kill;
use super::make::mounts::{MountError, MountInputs};
use super::make::resolv::ClusterDns;
use super::make::sandbox::{FqdnTooLong, Hostname};
use super::make::{self, hosts};
use super::pace;
use super::plan::{Failure, Waiting};
use super::seen::Seen;
use super::started::{self, Run};
use super::user_namespace::{Mapping, UserNamespaceError};
use crate::cgroups::amounts;
use crate::cgroups::tree::CgroupError;
use crate::context::Context;
use crate::devices::access::Grant;
use crate::devices::assign::{self, DeviceError};
use crate::devices::cpus;
use crate::dra;
use crate::images::{Images, NoImage, PullRequest};
use crate::volumes;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::ObjectEvent;
use skiff_cri::client::CriError;
use skiff_object::kind::RUNTIME_CLASS;
use skiff_object::view::Service;
use skiff_object::{Status, TreePath};
use skiff_pod::qos::QosClass;
use skiff_pod::sources::{self, Wanted};
use skiff_pod::spec::{Container, NodePod, Role, VolumeMount};
use skiff_volumes::Mounted;

/// Delay before a failed start is retried.
const RETRY: Duration = Duration::from_secs(10);

/// Timeout of postStart hooks.
const POST_START_LIMIT: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error("cannot read RuntimeClass {class:?}: {source}")]
    RuntimeClass { class: String, source: Status },
    #[error("network is not ready: {0}")]
    NetworkNotReady(String),
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    UserNamespace(#[from] UserNamespaceError),
    #[error(transparent)]
    Hostname(#[from] FqdnTooLong),
    #[error(transparent)]
    Resolver(std::io::Error),
    #[error(transparent)]
    Runtime(#[from] CriError),
}

/// The CRI configuration of the pod's sandbox.
pub(crate) fn sandbox_config(ctx: &Context, pod: &NodePod, attempt: u32, users: Option<Mapping>) -> PodSandboxConfig {
    // The runtime applies it only to a new sandbox, for which `check_names` has read the file.
    let host = hosts::read_host_file(&ctx.config.host_resolv_conf).unwrap_or_default();
    let dns = make::resolv::dns_config(pod, &cluster_dns(ctx), &host);
    let parent = match &ctx.cgroups {
        Some(cgroups) => cgroups.pod_path(pod.uid(), QosClass::of_pod(pod)),
        None => String::new(),
    };
    let mut config = make::sandbox::config(pod, attempt, &ctx.paths, &parent, dns, &ctx.config.cluster_domain);
    if let Some(linux) = &mut config.linux {
        let (resources, overhead) = amounts::of_sandbox(&pod.spec, &ctx.cgroup_features);
        (linux.resources, linux.overhead) = (Some(resources), Some(overhead));
    }
    users.inspect(|users| users.apply_to_sandbox(&mut config));
    config
}

fn cluster_dns(ctx: &Context) -> ClusterDns {
    ClusterDns { servers: ctx.config.cluster_dns.clone(), domain: ctx.config.cluster_domain.clone() }
}

/// Reports on the Node what is wrong with its `resolv.conf`, before any pod suffers from it.
pub(crate) fn check_host_resolver(ctx: &Context) {
    let path = &ctx.config.host_resolv_conf;
    let problem = match hosts::read_host_file(path) {
        Ok(host) => {
            make::resolv::excess_of_host(&cluster_dns(ctx), &host).map(|excess| format!("{}: {excess}", path.display()))
        }
        Err(error) => Some(error.to_string()),
    };
    if let Some(problem) = problem {
        let node = crate::node::reference(&ctx.config.node_name);
        ctx.recorder.record(ObjectEvent::warning(node, "CheckLimitsForResolvConf", problem));
    }
}

/// Fails if the pod cannot get its host name or resolver, and reports what its resolver will lack.
fn check_names(ctx: &Context, pod: &NodePod) -> Result<(), SandboxError> {
    Hostname::check(pod, &ctx.config.cluster_domain)?;

    let host = hosts::read_host_file(&ctx.config.host_resolv_conf).map_err(SandboxError::Resolver)?;
    for (reason, message) in make::resolv::warnings(pod, &cluster_dns(ctx), &host) {
        ctx.record_event(pod, None, true, reason, message);
    }
    Ok(())
}

/// Creates the pod's cgroup and log directory, then its sandbox.
pub async fn sandbox(ctx: &Context, calls: &Mutex<()>, pod: &NodePod, attempt: u32) -> Result<String, SandboxError> {
    check_names(ctx, pod)?;
    if !pod.spec.host_network {
        check_network(&ctx.cri.status(false).await?)?;
    }
    let handler = runtime_handler(ctx, pod).await?;
    let users = user_namespace(ctx, pod).await?;
    // Already now, since CNI plugins ask for the devices of a pod.
    Box::pin(assign::ensure(ctx, pod, None)).await?;
    Box::pin(dra::claims::prepare(ctx, pod)).await.map_err(DeviceError::from)?;

    if let Some(cgroups) = &ctx.cgroups {
        let mut policy = ctx.config.settings.limits;
        policy.ignores_cpu_limits |= ctx.cpus.is_some() && cpus::pins(pod);
        let made = cgroups.make_pod(pod.uid(), QosClass::of_pod(pod), &amounts::of_pod(&pod.spec, policy)).await;
        if let Err(error) = made {
            tracing::warn!(pod = %pod.display(), error = %ErrorChain(&error), "cannot limit the pod");
            ctx.recorder.record(unlimited_event(pod, &error));
        }
    }
    let config = sandbox_config(ctx, pod, attempt, users);
    let logs = &config.log_directory;
    if let Err(error) = fs::create_dir_all(logs) {
        tracing::warn!(logs, %error, "cannot create the log directory");
    }
    let _whole = calls.lock().await;
    Ok(ctx.cri.run_sandbox(config, &handler).await?)
}

fn unlimited_event(pod: &NodePod, error: &CgroupError) -> ObjectEvent {
    let message = format!("The pod runs without limits of its own: {}", ErrorChain(error));
    ObjectEvent::warning(pod.reference(None), "FailedCreatePodContainer", message)
}

fn check_network(answer: &StatusResponse) -> Result<(), SandboxError> {
    let mut conditions = answer.status.iter().flat_map(|status| &status.conditions);
    match conditions.find(|condition| condition.r#type == "NetworkReady" && !condition.status) {
        Some(condition) => Err(SandboxError::NetworkNotReady(condition.message.clone())),
        None => Ok(()),
    }
}

/// Empty for the default. The name of the class is no substitute: it may be that of a handler which isolates less.
async fn runtime_handler(ctx: &Context, pod: &NodePod) -> Result<String, SandboxError> {
    let Some(class) = pod.spec.runtime_class_name.as_deref().filter(|name| !name.is_empty()) else {
        return Ok(String::new());
    };
    match ctx.client.get(&RUNTIME_CLASS, "", class).await {
        Ok(object) => Ok(object.tree().text("handler").to_owned()),
        Err(source) => Err(SandboxError::RuntimeClass { class: class.to_owned(), source }),
    }
}

/// Whether the runtime supports `recursiveReadOnly`, if a mount of `container` uses it.
async fn has_recursive_read_only(ctx: &Context, pod: &NodePod, container: &Container) -> Result<bool, SandboxError> {
    let asks = |mount: &VolumeMount| mount.recursive_read_only.as_deref().is_some_and(|mode| mode != "Disabled");
    if !container.volume_mounts.iter().any(asks) {
        return Ok(false);
    }
    Ok(runtime_features(ctx, pod).await?.recursive_read_only_mounts)
}

/// `None` if the pod has the host's users.
async fn user_namespace(ctx: &Context, pod: &NodePod) -> Result<Option<Mapping>, SandboxError> {
    if pod.spec.host_users != Some(false) {
        return Ok(None);
    }
    // A runtime that does not know them would start the pod without one.
    if !runtime_features(ctx, pod).await?.user_namespaces {
        return Err(UserNamespaceError::Unsupported.into());
    }
    Ok(Some(Mapping::of(ctx, pod).await?))
}

async fn runtime_features(ctx: &Context, pod: &NodePod) -> Result<RuntimeHandlerFeatures, SandboxError> {
    let handler = runtime_handler(ctx, pod).await?;
    let handlers = ctx.cri.status(false).await?.runtime_handlers;
    Ok(handlers.into_iter().find(|one| one.name == handler).and_then(|one| one.features).unwrap_or_default())
}

/// Starts a container in the pod's newest sandbox.
#[expect(clippy::too_many_arguments, reason = "one caller, and all types differ")]
pub async fn container(
    ctx: &Context,
    images: &Images,
    calls: &Mutex<()>,
    pod: &NodePod,
    container: &Container,
    role: Role,
    attempt: u32,
    seen: &Seen,
    volumes: &Mounted,
) -> Result<(), Failure> {
    let Some(sandbox) = seen.sandboxes.first() else { return Ok(()) };
    let name = Some(container.name.as_str());
    let failed = |reason: &str, message: String| {
        ctx.record_event(pod, name, true, "Failed", format!("Error: {message}"));
        Failure { waiting: Waiting::new(reason, message), retry_at: ctx.now() + RETRY }
    };
    let config_failed = |message: String| failed("CreateContainerConfigError", message);

    // Only the servers know the mount options, and an outage must not keep a container from restarting.
    let restarts_offline = ctx.client.is_offline() && seen.newest(&container.name).is_some();
    if !restarts_offline && crun::may_refuse(ctx, pod, container) {
        let handler = runtime_handler(ctx, pod).await.map_err(|error| config_failed(error.to_string()))?;
        Box::pin(crun::check(ctx, pod, container, &handler)).await.map_err(|error| config_failed(error.to_string()))?;
    }

    let users = user_namespace(ctx, pod).await.map_err(|error| config_failed(error.to_string()))?;
    let sandbox_config = sandbox_config(ctx, pod, sandbox.attempt, users);
    let no_image = |missing: NoImage| {
        ctx.record_event(pod, name, true, "Failed", format!("Error: {}", missing.waiting.reason));
        Failure { waiting: missing.waiting, retry_at: missing.retry_at }
    };
    let mut request = PullRequest::by(container);
    // The registry is as far away as the servers, and has given this pod the image before.
    if request.policy == "Always" && restarts_offline {
        request.policy = "IfNotPresent";
    }
    let image = images.ensure(ctx, pod, request, &sandbox_config).await.map_err(no_image)?;
    let mut volumes = volumes.clone();
    volumes::image::set_up(ctx, images, pod, container, &sandbox_config, &mut volumes).await.map_err(no_image)?;

    if let Some(error_message) = make::security::non_root_violation(pod, container, &image) {
        return Err(config_failed(error_message));
    }
    let env = environment(ctx, pod, container, seen, &volumes).await.map_err(config_failed)?;
    let target = match (role, make::security::pid_target(pod, container)) {
        (Role::Ephemeral, Some(target)) => {
            let running = seen.newest(target).filter(|instance| instance.is_running());
            let missing = || config_failed(format!("unable to find target container {target}"));
            Some(running.ok_or_else(missing)?.id.clone())
        }
        _ => None,
    };
    let hosts = hosts_file(ctx, pod, &sandbox.ips).map_err(|error| config_failed(error.to_string()))?;
    let volume_groups = volumes.values().filter_map(|volume| volume.group).collect();
    let recursive_read_only =
        has_recursive_read_only(ctx, pod, container).await.map_err(|error| config_failed(error.to_string()))?;
    let (mounts, devices) = {
        let (pod, container) = (pod.clone(), container.clone());
        let (env, paths) = (env.clone(), ctx.paths.clone());
        let prepare = move || {
            let (volumes, env, paths, hosts) = (&volumes, &env, &paths, hosts.as_str());
            let around = MountInputs { attempt, volumes, env, paths, hosts, recursive_read_only };
            let mounts = make::mounts::of_container(&pod, &container, &around)?;
            Ok((mounts, make::mounts::devices(&container, volumes)?))
        };
        let prepared = Scope::blocking(prepare).await;
        prepared.map_err(|error: MountError| config_failed(ErrorChain(&error).to_string()))?
    };
    let log_dir = ctx.paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid());
    if let Err(error) = fs::create_dir_all(log_dir.join(&container.name)) {
        return Err(failed("CreateContainerError", format!("cannot create the log directory: {error}")));
    }

    // Only here, so that a slow pull holds up no other pod.
    let paced = ctx.pace.container(pod, container, seen).await.ok_or_else(|| pace::refusal(ctx.now()))?;
    let parts = make::container::Parts {
        attempt,
        image: &image,
        env: &env,
        mounts,
        devices,
        volume_groups,
        target_id: target.as_deref(),
        memory_capacity: ctx.memory_bytes as i64,
        features: &ctx.cgroup_features,
        paths: &ctx.paths,
        has_default_seccomp: ctx.config.settings.has_default_seccomp,
    };
    let mut config =
        make::container::config(pod, container, parts).map_err(|error| config_failed(error.to_string()))?;
    let grant = Box::pin(Grant::prepare(ctx, pod, &container.name)).await;
    grant.map_err(|error| failed(assign::REASON, error.to_string()))?.apply(&mut config);
    users.inspect(|users| users.apply_to_container(&mut config));

    let whole = calls.lock().await;
    let id = match ctx.cri.create_container(&sandbox.id, config, sandbox_config).await {
        Ok(id) => id,
        Err(error) => return Err(failed("CreateContainerError", error.message())),
    };
    ctx.record_event(pod, name, false, "Created", "Container created".into());
    let run = Run { id: id.clone(), attempt, sandbox_id: sandbox.id.clone(), created_at: ctx.now() };
    if let Err(error) = started::record(&ctx.paths, pod, container, run).await {
        return Err(failed("RunContainerError", format!("cannot record the start: {}", ErrorChain(&error))));
    }
    if let Err(error) = ctx.cri.start_container(&id).await {
        return Err(failed("RunContainerError", without_id(&error, &id, &container.name)));
    }
    drop(whole);
    ctx.cpus_changed.notify_one();
    ctx.record_event(pod, name, false, "Started", "Container started".into());
    link_log(ctx, pod, container, attempt, &id);
    drop(paced);

    let Some(hook) = &container.lifecycle.post_start else { return Ok(()) };
    let pod_ip = seen.pod_ip(pod, &ctx.config.node_ips());
    let run = hooks::run(ctx, pod, container, &id, &pod_ip, hook, POST_START_LIMIT).await;
    let Err(message) = run else { return Ok(()) };
    ctx.record_event(pod, name, true, "FailedPostStartHook", "PostStartHook failed".into());
    kill::after_failed_hook(ctx, pod, container, &id, seen).await;
    Err(Failure { waiting: Waiting::new("PostStartHookError", message), retry_at: ctx.now() })
}

/// With the ID, no two Events about a failed start would be equal.
fn without_id(error: &CriError, id: &str, name: &str) -> String {
    error.message().replace(id, name)
}

async fn environment(
    ctx: &Context,
    pod: &NodePod,
    container: &Container,
    seen: &Seen,
    volumes: &Mounted,
) -> Result<env::Env, String> {
    let wanted = Wanted::by_env(container);
    let sources = sources::fetch(&ctx.client, pod.namespace(), &wanted).await.map_err(|status| status.message)?;
    let snap = ctx.cache.snapshot();
    let own = match pod.spec.enable_service_links {
        Some(false) => Vec::new(),
        _ => snap.list::<Service>(pod.namespace()),
    };
    let api_server = snap.find::<Service>("default", "kubernetes");
    let named = api_server.iter().chain(own.iter()).map(|service| (service.name(), &**service));
    let services = env::of_services(named);
    let ips = seen.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
    let files = {
        let (container, volumes) = (container.clone(), volumes.clone());
        Scope::blocking(move || env_file::read(&container, &volumes)).await
    };
    let env = env::environment(pod, container, &services, &sources, &files, &ctx.on_node(&ips));
    env.map_err(|error| error.to_string())
}

fn hosts_file(ctx: &Context, pod: &NodePod, ips: &[String]) -> std::io::Result<String> {
    if pod.spec.host_network {
        let host = hosts::read_host_file("/etc/hosts".as_ref())?;
        return Ok(hosts::of_host(&host, &pod.spec.host_aliases));
    }
    let hostname = Hostname::of(pod, &ctx.config.cluster_domain);
    Ok(hosts::of_pod(ips, &hostname.name, &hostname.domain, &pod.spec.host_aliases))
}

/// Creates the link `<pod>_<namespace>_<container>-<id>.log` for log collectors.
fn link_log(ctx: &Context, pod: &NodePod, container: &Container, attempt: u32, id: &str) {
    let log = ctx
        .paths
        .pod_log_dir(pod.namespace(), pod.name(), pod.uid())
        .join(make::container::log_path(&container.name, attempt));
    let link = log_link(ctx, pod, &container.name, id);
    let _ = fs::create_dir_all(&ctx.paths.container_logs);
    let _ = std::os::unix::fs::symlink(log, link);
}

pub(super) fn log_link(ctx: &Context, pod: &NodePod, container: &str, id: &str) -> std::path::PathBuf {
    ctx.paths.container_logs.join(make::container::log_link_name(pod, container, id))
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::RuntimeHandler;
    use prost::Message;

    use super::*;
    use crate::testing::{TestNode, object, pod_of};
    use skiff_object::kind::POD;
    use skiff_object::tree::json;

    #[test]
    fn only_a_network_that_is_not_ready_holds_up_a_sandbox() {
        let check = |kind: &str, status: bool| {
            let condition = k8s_cri::v1::RuntimeCondition { r#type: kind.into(), status, ..Default::default() };
            let status = Some(k8s_cri::v1::RuntimeStatus { conditions: vec![condition] });
            check_network(&StatusResponse { status, ..Default::default() })
        };
        assert!(matches!(check("NetworkReady", false), Err(SandboxError::NetworkNotReady(_))));
        assert!(check("NetworkReady", true).is_ok() && check("ContainerdHasNoDeprecationWarnings", false).is_ok());
    }

    #[test]
    fn repeated_failures_of_a_start_have_the_same_message() {
        let message = |id: &str| without_id(&tonic::Status::unknown(format!("cannot start {id}")).into(), id, "web");
        assert_eq!([message("1f"), message("2e")], ["cannot start web"; 2]);
    }

    #[test]
    fn a_pod_is_told_why_it_has_no_cgroup() {
        let error = CgroupError::Write { path: "/kubepods".into(), source: std::io::Error::other("read-only") };
        let event = unlimited_event(&NodePod::default(), &error);
        assert_eq!(event.reason, "FailedCreatePodContainer");
        assert!(event.message.contains("/kubepods") && event.message.contains("read-only"), "{event:?}");
    }

    #[tokio::test]
    async fn a_pod_gets_a_user_namespace_only_from_a_handler_that_supports_it() {
        let class = |handler: &str| object(&RUNTIME_CLASS, handler, json!({"handler": handler}));
        let node = TestNode::new(vec![class("old"), class("unlisted")], |method, _| {
            let runtime_handlers = [("old", false), ("", true)].map(|(name, user_namespaces)| RuntimeHandler {
                name: name.into(),
                features: Some(RuntimeHandlerFeatures { user_namespaces, recursive_read_only_mounts: true }),
            });
            let status = StatusResponse { runtime_handlers: runtime_handlers.into(), ..StatusResponse::default() };
            Ok(if method == "Status" { status.encode_to_vec() } else { Vec::new() })
        });
        let node = node.await;
        let mapping = async |name: &str, class: &str| {
            let pod = pod_of(&object(&POD, name, json!({"spec": {"hostUsers": false, "runtimeClassName": class}})));
            user_namespace(&node.ctx, &pod).await.map_err(|error| error.to_string())
        };

        let first = mapping("a", "").await.unwrap().unwrap();
        assert_ne!(mapping("b", "").await.unwrap().unwrap(), first);
        assert_eq!(mapping("a", "").await, Ok(Some(first)));
        for class in ["old", "unlisted"] {
            assert!(mapping("c", class).await.unwrap_err().contains("does not support user namespaces"), "{class}");
        }
    }
}
