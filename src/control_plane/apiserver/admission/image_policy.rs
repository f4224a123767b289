//! ImagePolicyWebhook: a server outside the cluster decides which images pods may run.
//!
//! It is no row of the plugin table, because those do not wait. An update that keeps a pod's images is not reviewed, so
//! that a pod whose image has been banned since can still lose its finalizers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::Attributes;
use crate::audit;
use crate::hooks::Hook;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::expiring::Expiring;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_security::kubeconfig::Kubeconfig;

pub const NAME: &str = "ImagePolicyWebhook";
const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";
/// The webhook sees only the annotations of a pod with this in their key.
const ANNOTATION_MARK: &str = ".image-policy.k8s.io/";
const TIMEOUT: Duration = Duration::from_secs(30);
const VERDICTS_MAX: usize = 1024;
const TTL_SECS_MAX: u64 = 1_800;
const BACKOFF_MS_MAX: u64 = 300_000;

/// The webhook is called only on demand, so its last failure counts for this long.
const FAILURE_LIFETIME: Duration = Duration::from_secs(600);
static WEBHOOK_FAILS: Fault = Fault::warning(
    "ImagePolicyWebhookFails",
    "the image policy webhook fails, so `defaultAllow` decides about new pods",
    "Check the webhook and its kubeconfig.",
)
.after_secs(10);

/// The section `imagePolicy` of the plugin's configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    kubeconfig: Kubeconfig,
    allow_ttl: Duration,
    deny_ttl: Duration,
    backoff: Duration,
    fails_open: bool,
}

pub struct ImagePolicy {
    settings: Settings,
    /// Made for the first review.
    hook: OnceLock<Hook>,
    /// The `status` of recent reviews, by the hash of their `spec`.
    verdicts: Mutex<Expiring<[u8; 32], Arc<Tree>>>,
    clock: ClockRef,
}

impl Settings {
    /// Also reads the kubeconfig. The error is shown to the user.
    pub fn read(configuration: &Tree) -> Result<Self, String> {
        let section = field(configuration, "imagePolicy").ok_or("imagePolicy is required")?;
        let path = field(section, "kubeConfigFile").and_then(Tree::as_str).ok_or("kubeConfigFile is required")?;
        let kubeconfig = Kubeconfig::read(Path::new(path)).map_err(|error| ErrorChain(&error).to_string())?;
        if !kubeconfig.server.starts_with("https://") {
            return Err(format!("the server in {path} must have an https URL"));
        }

        Ok(Self {
            kubeconfig,
            allow_ttl: Duration::from_secs(amount(section, "allowTTL", 300, TTL_SECS_MAX)?),
            deny_ttl: Duration::from_secs(amount(section, "denyTTL", 30, TTL_SECS_MAX)?),
            backoff: Duration::from_millis(amount(section, "retryBackoff", 500, BACKOFF_MS_MAX)?),
            fails_open: field(section, "defaultAllow") == Some(&Tree::Bool(true)),
        })
    }
}

impl ImagePolicy {
    pub fn new(settings: &Settings, clock: ClockRef) -> Self {
        Self {
            settings: settings.clone(),
            hook: OnceLock::new(),
            verdicts: Mutex::new(Expiring::new(VERDICTS_MAX)),
            clock,
        }
    }

    /// The connection to the webhook lives in `scope`.
    pub async fn validate(&self, on: &Attributes<'_>, pod: &Tree, scope: &Scope) -> Result<(), Status> {
        let Some(spec) = spec_of_review(on, pod) else { return Ok(()) };
        let verdict = match self.verdict(spec, scope).await {
            Ok(verdict) => verdict,
            Err(why) if self.settings.fails_open => {
                tracing::warn!(why, "the image policy webhook failed; failing open");
                audit::annotate(format!("{AUDIT_PREFIX}failed-open"), || "true".to_owned());
                return Ok(());
            }
            Err(why) => return Err(on.forbidden(pod, why)),
        };

        for (key, value) in verdict.map("auditAnnotations").into_iter().flatten() {
            audit::annotate(format!("{AUDIT_PREFIX}{key}"), || value.as_str().unwrap_or_default().to_owned());
        }
        if is_allowed(&verdict) {
            return Ok(());
        }
        Err(match verdict.text("reason") {
            "" => on.forbidden(pod, "one or more images rejected by webhook backend"),
            reason => on.forbidden(pod, format!("image policy webhook backend denied one or more images: {reason}")),
        })
    }

    async fn verdict(&self, spec: Tree, scope: &Scope) -> Result<Arc<Tree>, String> {
        let key: [u8; 32] = Sha256::digest(spec.to_string()).into();
        let known = self.verdicts.lock().get(&key, self.clock.elapsed());
        if let Some(verdict) = known {
            return Ok(verdict);
        }

        let review = json!({
            "kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1", "metadata": {}, "spec": spec,
            "status": {"allowed": false},
        });
        let answer = self.hook(scope)?.ask(&review, |_, _| ()).await.map_err(|failed| failed.why);
        let answer = answer.inspect_err(|_| WEBHOOK_FAILS.raise_for("", "", FAILURE_LIFETIME))?;
        WEBHOOK_FAILS.clear("");
        let verdict = Arc::new(answer.at("status").cloned().unwrap_or_default());

        let ttl = if is_allowed(&verdict) { self.settings.allow_ttl } else { self.settings.deny_ttl };
        let now = self.clock.elapsed();
        self.verdicts.lock().put(key, verdict.clone(), now + ttl, now);
        Ok(verdict)
    }

    fn hook(&self, scope: &Scope) -> Result<&Hook, String> {
        if let Some(hook) = self.hook.get() {
            return Ok(hook);
        }
        let hook = Hook::new(&self.settings.kubeconfig, scope, TIMEOUT, self.clock.clone())?;
        Ok(self.hook.get_or_init(|| hook.with_backoff(self.settings.backoff)))
    }
}

fn is_allowed(verdict: &Tree) -> bool {
    verdict.flag("allowed") == Some(true)
}

/// What the webhook is asked, or `None` if the request brings no image to a pod.
fn spec_of_review(on: &Attributes<'_>, pod: &Tree) -> Option<Tree> {
    let lists: &[&str] = if on.is("pods") {
        &["spec.containers", "spec.initContainers"]
    } else if on.is("pods/ephemeralcontainers") {
        &["spec.ephemeralContainers"]
    } else {
        return None;
    };
    let containers = containers_of(pod, lists);
    if on.old.is_some_and(|old| containers_of(old, lists) == containers) {
        return None;
    }

    let annotations = pod.map("metadata.annotations").into_iter().flatten();
    let mut annotations: BTreeMap<String, &Tree> = annotations.map(|(key, value)| (key.to_string(), value)).collect();
    annotations.retain(|key, _| key.contains(ANNOTATION_MARK));
    Some(json!({"containers": containers, "annotations": annotations, "namespace": on.namespace}))
}

fn containers_of(pod: &Tree, lists: &[&str]) -> Vec<Tree> {
    let containers = lists.iter().flat_map(|list| pod.items(list));
    containers.map(|container| json!({"image": container.text("image")})).collect()
}

/// Kubernetes reads the keys of this file in any case.
fn field<'a>(parent: &'a Tree, name: &str) -> Option<&'a Tree> {
    let found = parent.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value).filter(|value| !value.is_null())
}

/// A number for which 0 means the default, and -1 none.
fn amount(section: &Tree, name: &str, default: u64, max: u64) -> Result<u64, String> {
    match field(section, name).map(Tree::as_i64) {
        None | Some(Some(0)) => Ok(default),
        Some(Some(-1)) => Ok(0),
        Some(given) => {
            let given = given.and_then(|number| u64::try_from(number).ok()).filter(|number| *number <= max);
            given.ok_or_else(|| format!("{name} must be a whole number from -1 to {max}"))
        }
    }
}

#[cfg(test)]
#[path = "image_policy_tests.rs"]
mod tests;
