//! Provides container images: checks pull policies and credentials, and pulls images, by default one at a time.
//!
//! An image that was pulled with a credential is used only by pods that have this credential. Other pods pull it again
//! with their own.

pub mod collect;
mod collection_policy;

use std::collections::HashMap;

use k8s_cri::v1::{Image, PodSandboxConfig};
use parking_lot::Mutex;

use super::context::Context;
use super::evict::rank::is_critical;
use super::metrics::{ENSURED_IMAGES, PULL_CHECKS, PULL_TIMES};
use super::pods::backoff::BackOff;
use super::pods::plan::Waiting;
use skiff_base::duration::show_secs as go_duration;
use skiff_base::error::ErrorChain;
use skiff_base::fs::FileError;
use skiff_object::{Status, Timestamp, TreePath};
use skiff_pod::sources;
use skiff_pod::sources::PullSecret;
use skiff_pod::spec::{Container, NodePod};
use skiff_runtime::images::auth::Credential;
use skiff_runtime::images::records::{Access, Known, SecretRef};
use skiff_runtime::images::{auth, cluster, peers, progress, providers, pull, reference};
use skiff_runtime::registries::ALIAS_DOMAIN;

/// Shared by all workers of the node.
pub struct Images {
    pulls: tokio::sync::Semaphore,
    provided: providers::Cache,
    failures: Mutex<Failures>,
}

/// Back-off of failed pulls, by pod and image.
#[derive(Default)]
struct Failures {
    waits: BackOff,
    last: HashMap<String, (Timestamp, String)>,
}

/// Why an image is not available, and when to retry.
#[derive(Debug)]
pub struct NoImage {
    pub waiting: Waiting,
    pub retry_at: Timestamp,
}

/// A request for an image.
#[derive(Clone, Copy)]
pub struct PullRequest<'a> {
    pub image: &'a str,
    /// Its pull policy.
    pub policy: &'a str,
    /// The container to record events for; `None` is the pod.
    pub container: Option<&'a str>,
}

impl<'a> PullRequest<'a> {
    pub fn by(container: &'a Container) -> Self {
        Self { image: &container.image, policy: &container.image_pull_policy, container: Some(&container.name) }
    }
}

impl Images {
    pub fn new(parallel_pulls_max: usize) -> Self {
        let pulls = tokio::sync::Semaphore::new(parallel_pulls_max);
        Self { pulls, provided: providers::Cache::default(), failures: Mutex::default() }
    }

    /// Returns the image, after pulling it if it is missing or the pull policy requires it.
    pub async fn ensure(
        &self,
        ctx: &Context,
        pod: &NodePod,
        request: PullRequest<'_>,
        sandbox: &PodSandboxConfig,
    ) -> Result<Image, NoImage> {
        let name = request.image;
        if let Some(fault) = reference::fault(name) {
            let message = format!("Failed to parse image {name:?}: invalid reference format: {fault}");
            ctx.record_event(pod, request.container, true, "InspectFailed", message.clone());
            return Err(self.failed(ctx, "InvalidImageName", message));
        }

        // No registry has a say about a name of the cluster, whatever the pull policy is.
        match Box::pin(cluster::current(&ctx.images, name, start_of(pod, request.container))).await {
            Ok(None) => (),
            Ok(Some(image)) => {
                let message = format!("Container image {name:?} is an image of the cluster, and present on machine");
                ctx.record_event(pod, request.container, false, "Pulled", message);
                return Ok(image);
            }
            Err(refusal) => {
                let message = format!("The cluster's image {name:?} has not reached this node yet: {refusal}");
                ctx.record_event(pod, request.container, true, "Failed", message.clone());
                return Err(self.failed(ctx, "ErrImagePull", message));
            }
        }

        let mut present = ctx.cri.image(name).await;
        if matches!(present, Ok(None)) {
            // An archive that is being imported may contain it.
            drop(ctx.images.image_import.lock().await);
            present = ctx.cri.image(name).await;
        }
        let present = match present {
            Ok(present) => present,
            Err(error) => {
                let message = format!("Failed to inspect image {name:?}: {}", error.message());
                let invalid = error.message().contains("invalid reference format");
                let reason = if invalid { "InvalidImageName" } else { "ImageInspectError" };
                ctx.record_event(pod, request.container, true, "InspectFailed", message.clone());
                return Err(self.failed(ctx, reason, message));
            }
        };
        let policy = if request.policy.is_empty() { "IfNotPresent" } else { request.policy };
        let is_present = present.is_some();
        let count = |pull_required: &str| {
            // `Always` pulls the image even if it is present.
            let present = if policy == "Always" { "unknown".to_owned() } else { is_present.to_string() };
            ctx.counts.add(&ENSURED_IMAGES, &[&policy.to_lowercase(), &present, pull_required]);
        };
        if let Some(image) = present.filter(|_| policy != "Always")
            && self.is_accessible(ctx, pod, name, &image).await
        {
            count("false");
            let message = format!("Container image {name:?} already present on machine and can be accessed by the pod");
            ctx.record_event(pod, request.container, false, "Pulled", message);
            return Ok(image);
        }
        count(if policy == "Never" && !is_present { "unknown" } else { "true" });
        if policy == "Never" {
            // Pods without access may not learn whether the image is present.
            let message = format!("Container image {name:?} is not present with pull policy of Never");
            ctx.record_event(pod, request.container, true, "ErrImageNeverPull", message.clone());
            return Err(self.failed(ctx, "ErrImageNeverPull", message));
        }
        // Only the registry can resolve a tag now, or verify that the pod may use an image that is present.
        self.pull(ctx, pod, request, sandbox, !is_present && policy != "Always").await
    }

    /// Whether the pod may use a present image without pulling it.
    async fn is_accessible(&self, ctx: &Context, pod: &NodePod, name: &str, image: &Image) -> bool {
        let (result, is_accessible) = match ctx.images.pull_records.known(name, image) {
            // An interrupted pull from a rewriting mirror leaves an alias without a record.
            Ok(Known::Preloaded) if auth::split(name).0.ends_with(ALIAS_DOMAIN) => ("mustAuthenticate", false),
            Ok(Known::Preloaded) => ("credentialPolicyAllowed", true),
            Ok(Known::Pulled(access)) if access.node_pods_accessible => ("credentialRecordFound", true),
            Ok(Known::Pulled(access)) if access.kubernetes_secrets.is_empty() => ("mustAuthenticate", false),
            Ok(Known::Pulled(access)) => {
                let credentials = self.credentials(ctx, pod, name).await;
                let held: Vec<SecretRef> = credentials.into_iter().filter_map(|credential| credential.secret).collect();
                match access.holder(&held) {
                    Some(holder) => {
                        if access.has_room() {
                            let noted =
                                ctx.images.pull_records.add(name, &image.id, &Access::of(Some(holder)), ctx.now());
                            warn_unless(noted);
                        }
                        ("credentialRecordFound", true)
                    }
                    None => ("mustAuthenticate", false),
                }
            }
            Err(error) => {
                warn_unless(Err(error));
                ("error", false)
            }
        };
        ctx.counts.add(&PULL_CHECKS, &[result]);
        is_accessible
    }

    fn failed(&self, ctx: &Context, reason: &str, message: String) -> NoImage {
        let retry_at = ctx.now() + std::time::Duration::from_secs(10);
        NoImage { waiting: Waiting::new(reason, message), retry_at }
    }

    async fn pull(
        &self,
        ctx: &Context,
        pod: &NodePod,
        request: PullRequest<'_>,
        sandbox: &PodSandboxConfig,
        asks_peers: bool,
    ) -> Result<Image, NoImage> {
        let name = request.image;
        let key = format!("{}_{name}", pod.uid());
        if let Some(no_image) = self.still_waiting(ctx, &key, name) {
            let message = no_image.waiting.message.split(": ").next().unwrap_or_default().to_owned();
            ctx.record_event(pod, request.container, false, "BackOff", message);
            return Err(no_image);
        }
        let asked_at = ctx.clock.elapsed();
        ctx.record_event(pod, request.container, false, "Pulling", format!("Pulling image {name:?}"));
        let turn = self.pulls.acquire().await;
        let began = ctx.clock.elapsed();
        let copied = if asks_peers { Box::pin(peers::fetch(&ctx.images, name)).await } else { None };
        let pulled = match copied {
            Some(image) => Ok(image),
            None => tokio::select! {
                pulled = self.try_credentials(ctx, pod, name, sandbox) => pulled,
                why = Box::pin(progress::until_stalled(&ctx.images, turn)) => Err(why),
            },
        };
        let ended = ctx.clock.elapsed();
        match pulled {
            Ok(image) => {
                self.failures.lock().forget(&key);
                let message = format!(
                    "Successfully pulled image {name:?} in {} ({} including waiting). Image size: {} bytes.",
                    short(ended - began),
                    short(ended - asked_at),
                    image.size
                );
                ctx.record_event(pod, request.container, false, "Pulled", message);
                ctx.counts.time(&PULL_TIMES, &[size_range(image.size)], ended - asked_at);
                Ok(image)
            }
            Err(message) => {
                let error_message = format!("Failed to pull image {name:?}: {message}");
                ctx.record_event(pod, request.container, true, "Failed", error_message.clone());
                let now = ctx.now();
                self.failures.lock().remember(&key, &message, now);
                // Retried immediately, which reports the back-off.
                Err(NoImage { waiting: Waiting::new(pull_failure_reason(&message), message), retry_at: now })
            }
        }
    }

    /// Pulls with the pod's credentials and records the successful one.
    async fn try_credentials(
        &self,
        ctx: &Context,
        pod: &NodePod,
        name: &str,
        sandbox: &PodSandboxConfig,
    ) -> Result<Image, String> {
        let mut credentials = self.credentials(ctx, pod, name).await;
        for provider in ctx.config.settings.credential_providers.iter().filter(|provider| provider.matches(name)) {
            match Box::pin(self.provided.credentials(provider, name, &ctx.clock)).await {
                Ok(provided) => credentials.extend(provided),
                // The image may be public, or another credential may do.
                Err(error) => {
                    tracing::warn!(provider = provider.name, image = name, %error, "a credential provider failed");
                    let message = format!("The credential provider {} failed; see the node's log", provider.name);
                    ctx.record_event(pod, None, true, "FailedToRetrieveImagePullSecret", message);
                }
            }
        }

        let present = ctx.cri.image(name).await.ok().flatten();
        let _running = ctx
            .images
            .pull_records
            .begin(name, present.as_ref())
            .map_err(|error| format!("cannot record the pull: {}", ErrorChain(&error)))?;
        let pulled = if pod.is_static || is_critical(pod) {
            // Eviction makes room for such a pod.
            pull::pull_with(&ctx.images, name, &credentials, sandbox).await
        } else {
            let pulled = Box::pin(pull::pull_giving_way(&ctx.images, name, &credentials, sandbox)).await;
            let pulled = pulled.map_err(|shortage| format!("the pull was stopped: {shortage}"));
            // If the image is there nevertheless, the pull stays on record, or every pod could use that image.
            if pulled.is_err() && matches!(ctx.cri.image(name).await, Ok(None)) {
                warn_unless(ctx.images.pull_records.end(name, None, ctx.now()));
            }
            pulled?
        };
        let access = pulled.as_ref().ok().map(|(image, access)| (image, access));
        warn_unless(ctx.images.pull_records.end(name, access, ctx.now()));
        pulled.map(|(image, _)| image)
    }

    /// The pod's credentials for the image, the most specific first.
    async fn credentials(&self, ctx: &Context, pod: &NodePod, name: &str) -> Vec<Credential> {
        let mut lookups = Vec::new();
        for secret in skiff_pod::spec::container::names(&pod.spec.image_pull_secrets) {
            let found = sources::pull_secrets(&ctx.client, pod.namespace(), &[secret]).await;
            lookups.push((secret, found.map(|(found, _)| found)));
        }

        let (found, missing) = usable_secrets(lookups);
        if !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            ctx.record_event(pod, None, true, "FailedToRetrieveImagePullSecret", message);
        }
        auth::matching(name, &found)
    }

    fn still_waiting(&self, ctx: &Context, key: &str, name: &str) -> Option<NoImage> {
        let failures = self.failures.lock();
        let (failed_at, message) = failures.last.get(key)?;
        let wait = failures.waits.waiting(key, *failed_at, ctx.now())?;
        let message = format!("Back-off pulling image {name:?}: ErrImagePull: {message}");
        Some(NoImage { waiting: Waiting::new("ImagePullBackOff", message), retry_at: wait.until })
    }

    /// Whether a pull for this pod has failed, and none has succeeded since.
    pub(crate) fn has_failed_for(&self, uid: &str) -> bool {
        self.failures.lock().last.keys().any(|key| key.split_once('_').is_some_and(|(pod, _)| pod == uid))
    }

    /// Removes the back-off of a deleted pod.
    pub(crate) fn forget_pod(&self, uid: &str) {
        let prefix = format!("{uid}_");
        let mut failures = self.failures.lock();
        let keys: Vec<String> = failures.last.keys().filter(|key| key.starts_with(&prefix)).cloned().collect();
        for key in keys {
            failures.forget(&key);
        }
    }
}

impl Failures {
    fn remember(&mut self, key: &str, message: &str, now: Timestamp) {
        let failed_at = self.last.get(key).map_or(now, |(at, _)| *at);
        self.waits.tried(key, failed_at, now);
        self.last.insert(key.to_owned(), (now, message.to_owned()));
    }

    fn forget(&mut self, key: &str) {
        self.waits.clear(key);
        self.last.remove(key);
    }
}

/// An image volume has no container.
fn start_of(pod: &NodePod, container: Option<&str>) -> cluster::Start {
    let mut statuses = pod.status.items("containerStatuses").iter().chain(pod.status.items("initContainerStatuses"));
    let has_run = statuses.any(|it| Some(it.text("name")) == container && !it.text("containerID").is_empty());
    if has_run { cluster::Start::Again } else { cluster::Start::First }
}

/// The secrets that could be read, and the names of the others. The image may be public, or another secret may do.
fn usable_secrets(lookups: Vec<(&str, Result<Vec<PullSecret>, Status>)>) -> (Vec<PullSecret>, Vec<String>) {
    let mut found = Vec::new();
    let mut missing = Vec::new();
    for (name, lookup) in lookups {
        match lookup {
            Ok(secrets) if secrets.is_empty() => missing.push(name.to_owned()),
            Ok(secrets) => found.extend(secrets),
            Err(status) => missing.push(format!("{name}: {}", status.message)),
        }
    }
    (found, missing)
}

/// CRI defines two failures that the runtime names at the start of its message.
fn pull_failure_reason(message: &str) -> &'static str {
    let named = ["RegistryUnavailable", "SignatureValidationFailed"];
    named.into_iter().find(|reason| message.starts_with(reason)).unwrap_or("ErrImagePull")
}

/// Without the record, pods have to authenticate again; the pull itself succeeded.
fn warn_unless(noted: Result<(), FileError>) {
    if let Err(error) = noted {
        tracing::warn!(error = %ErrorChain(&error), "cannot write the record of an image pull");
    }
}

/// The `size_range` label of upstream's pull metrics.
fn size_range(bytes: u64) -> &'static str {
    const RANGES_MIB: [(u64, &str); 12] = [
        (100 << 10, "GT100GB"),
        (60 << 10, "60GB-100GB"),
        (40 << 10, "40GB-60GB"),
        (30 << 10, "30GB-40GB"),
        (20 << 10, "20GB-30GB"),
        (10 << 10, "10GB-20GB"),
        (5 << 10, "5GB-10GB"),
        (1 << 10, "1GB-5GB"),
        (500, "500MB-1GB"),
        (100, "100MB-500MB"),
        (10, "10MB-100MB"),
        (0, "0-10MB"),
    ];
    RANGES_MIB.iter().find(|(above, _)| bytes > above << 20).map_or("N/A", |(_, name)| name)
}

/// Go's format for durations, rounded to milliseconds.
fn short(duration: std::time::Duration) -> String {
    match duration.as_secs() {
        0 => format!("{}ms", duration.as_millis()),
        1..60 => format!("{}s", duration.as_millis() as f64 / 1000.0),
        _ => go_duration(duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_pull_secret_does_not_hide_the_others() {
        let secret = PullSecret { namespace: "n".into(), name: "c".into(), uid: "1".into(), entries: [].into() };
        let refused = Status::new(skiff_object::Reason::Forbidden, "no access");

        let (found, missing) =
            usable_secrets(vec![("a", Err(refused)), ("b", Ok(Vec::new())), ("c", Ok(vec![secret]))]);
        assert_eq!(found.len(), 1);
        assert_eq!(missing, ["a: no access", "b"]);
    }

    #[test]
    fn the_runtime_may_name_the_reason_of_a_failed_pull() {
        assert_eq!(pull_failure_reason("SignatureValidationFailed: no key"), "SignatureValidationFailed");
        assert_eq!(pull_failure_reason("not found"), "ErrImagePull");
    }
}
