//! Converts pod specifications to CRI configurations.

pub mod container;
pub(crate) mod hosts;
pub mod mounts;
pub(crate) mod resolv;
pub mod sandbox;
pub(crate) mod security;

/// Upstream's labels and annotations of sandboxes and containers.
pub mod names {
    pub const POD_NAME: &str = "io.kubernetes.pod.name";
    pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
    pub const POD_UID: &str = "io.kubernetes.pod.uid";
    pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
    pub const HASH: &str = "io.kubernetes.container.hash";
    pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
    pub const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
    pub const MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
    pub const GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";
    pub const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
    pub const PORTS: &str = "io.kubernetes.container.ports";

    /// The labels by which the runtime finds the sandboxes and containers of a pod.
    pub(crate) fn of_pod(uid: &str) -> skiff_object::StringMap {
        [(POD_UID.to_owned(), uid.to_owned())].into()
    }
}
