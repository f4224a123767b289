//! The controller runtime, which executes the plans of reconcilers.
//!
//! A [`Controller`] is a pure `reconcile` function and its triggers. The driver takes keys from a work queue, calls
//! `reconcile` with a fresh snapshot, executes the resulting [`Plan`], and holds the key until the cache has observed
//! the writes. A slow sweep finds the work that no trigger has announced.

pub(crate) mod attempts;
mod driver;
mod execute;
mod metrics;
mod observation;
pub mod plan;
pub(crate) mod print;
pub(crate) mod purge;
mod sweep;
mod wake;

pub use driver::start;
pub use plan::Plan;
pub(crate) use plan::{Failure, StepEvents};

use std::sync::Arc;

use skiff_client::{Change, Snapshot};
use skiff_object::view::CertificateRequestSpec;
use skiff_object::{Key, Kind, Timestamp};

/// One controller.
pub struct Controller {
    /// Its identity: a service account in `kube-system`, or a user named `system:…`.
    pub name: &'static str,
    /// The reporting component in its events.
    pub component: &'static str,
    /// The kind that it reconciles. With `None`, only `woken_by` produces keys.
    pub kind: Option<&'static Kind>,
    pub woken_by: &'static [Wake],
    pub reconcile: fn(&Snapshot, &Key, &mut Plan),
}

/// A trigger that enqueues keys, besides changes to the object itself.
pub enum Wake {
    /// A change of an object of this kind wakes its controlling owner, if that is of the
    /// controller's kind.
    OwnerOf(&'static Kind),
    /// A change of an object of this kind wakes the keys that the function finds.
    By(&'static Kind, fn(&Snapshot, &Change) -> Vec<Key>),
    /// Like [`Wake::By`] for pods, except when a [plain](skiff_object::Object::is_plain_pod) one appears, as all do at
    /// the start.
    BySpecialPod(fn(&Snapshot, &Change) -> Vec<Key>),
    /// Like [`Wake::By`], for changes to any kind.
    Any(fn(&Snapshot, &Change) -> Vec<Key>),
}

/// Cluster settings that controllers cannot read from the API.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Pod CIDRs, one per IP family. Empty if node CIDRs are allocated externally.
    pub cluster_cidrs: Vec<ipnet::IpNet>,
    pub node_mask_sizes: super::node::ipam::MaskSizes,
    /// The certificates that clients in the cluster should trust, in PEM.
    pub root_ca: String,
    /// Signs CSRs and tokens. `None` disables signing.
    pub signer: Option<SignerRef>,
    pub helm: super::helm::JobSettings,
    /// `None` if the built-in load balancer is disabled.
    pub load_balancer: Option<super::load_balancer::Config>,
    pub eviction_rates: super::node::zones::EvictionRates,
    /// `None` keeps all terminated pods.
    pub terminated_pods_max: Option<std::num::NonZeroUsize>,
    /// Of CronJobs that name none. `None` is UTC.
    pub time_zone: Option<skiff_object::zone::Zone>,
    /// Without it, [`Plan::servers`] says that all are up.
    pub servers: Option<tokio::sync::watch::Receiver<Servers>>,
    /// `--node-monitor-grace-period`. `None` is the default.
    pub node_grace: Option<std::time::Duration>,
    /// Without it, fail-over is off.
    pub failover: Option<tokio::sync::watch::Receiver<super::node::failover::Setting>>,
    /// Set by [`start`].
    pub started_at: Option<Timestamp>,
}

/// Whether the servers and witnesses are up, with or without a Node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Servers {
    #[default]
    Up,
    /// Their names.
    Down(Vec<String>),
    Unknown,
}

/// Signs certificate requests and tokens.
pub trait Signer: Send + Sync + 'static {
    /// Issues the token for a Secret of the service account with this UID.
    fn account_token(&self, secret: &Key, account: &str, uid: &str) -> Result<String, String>;

    /// Whether `token` was issued for the service account with this UID, by a key that no longer verifies tokens.
    fn is_retired_token(&self, _token: &str, _uid: &str) -> bool {
        false
    }

    /// The node's user name in a kubelet client CSR, or `None` for other CSRs.
    fn node_of(&self, request: &CertificateRequestSpec) -> Option<String>;

    /// The certificate in PEM, or why the request is invalid. `None` for an unknown signer name.
    fn sign(&self, request: &CertificateRequestSpec, now: Timestamp) -> Option<Result<String, String>>;
}

#[derive(Clone)]
pub struct SignerRef(pub Arc<dyn Signer>);

impl std::ops::Deref for SignerRef {
    type Target = dyn Signer;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl std::fmt::Debug for SignerRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Signer")
    }
}
