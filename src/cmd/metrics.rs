//! The metrics API of a server: scrapes the kubelets with the API server's dialer, and serves `metrics.k8s.io`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;

use crate::api::Api;
use crate::api::subresources::connect::ask_kubelet;
use crate::api::subresources::metrics::{self, UsageSource};
use crate::base::clock::ClockRef;
use crate::base::service::Scope;
use crate::metrics_api::{self, Kubelets, Metrics};
use crate::object::kind::NODE;
use crate::object::tree::Tree;
use crate::store::KeyRange;

/// Scrapes the kubelets in `scope`, and serves their metrics.
pub fn start(api: &Arc<Api>, scope: &Scope, clock: ClockRef) {
    let metrics = metrics_api::start(scope, Arc::new(OfApi(api.clone())), clock);
    metrics::serve(api, Arc::new(Source(metrics)));
}

struct OfApi(Arc<Api>);

impl Kubelets for OfApi {
    fn nodes(&self) -> Vec<String> {
        let state = self.0.state();
        state.range(&KeyRange::resource(&NODE.resource())).map(|node| node.key().name().to_owned()).collect()
    }

    fn read<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let answer = ask_kubelet(&self.0, node, Method::GET, "/metrics/resource", Bytes::new()).await;
            answer.map_err(|status| status.message)
        })
    }
}

struct Source(Arc<Metrics>);

impl UsageSource for Source {
    fn node(&self, name: &str) -> Option<Tree> {
        self.0.node(name).map(|usage| usage.to_tree())
    }

    fn history(&self, node: &str, pod: Option<(&str, &str)>) -> Vec<[u32; 3]> {
        let points = match pod {
            Some((namespace, name)) => self.0.pod_history(node, namespace, name),
            None => self.0.node_history(node),
        };
        points.iter().map(|point| [point.at_secs, point.cpu_millis, point.memory_kib]).collect()
    }

    fn pod(&self, node: &str, namespace: &str, name: &str) -> Option<Tree> {
        self.0.pod(node, namespace, name).map(|usage| usage.to_tree())
    }
}
