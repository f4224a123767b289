//! Where the metrics API gets the resource usage of nodes and pods.

use futures_util::future::BoxFuture;

use skiff_object::tree::Tree;

/// The source of node and pod resource usage.
pub trait UsageSource: Send + Sync + 'static {
    /// Somebody is about to read the usage on these nodes. Returns when there is one, or after a few seconds.
    fn prepare(&self, _nodes: Vec<String>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// A NodeMetrics without kind and metadata.
    fn node(&self, name: &str) -> Option<Tree>;

    /// A PodMetrics without kind and metadata, of a pod on `node`.
    fn pod(&self, node: &str, namespace: &str, name: &str) -> Option<Tree>;

    /// The last hour of a node, or of its pod `(namespace, name)`: Unix time, millicores and KiB, oldest first.
    fn history(&self, _node: &str, _pod: Option<(&str, &str)>) -> Vec<[u32; 3]> {
        Vec::new()
    }
}
