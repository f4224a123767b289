//! Asks the nodes what a diagnosis wants to know of their pods. What does not arrive in time is left out.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use tokio::time::{Instant, timeout_at};

use skiff_apiserver::pipeline::Api;
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_diagnosis::{Lines, Log, RECENT_LOG_SECS, Sockets};
use skiff_kubelet::server::sockets::{self, Listening, Wanted};
use skiff_object::ObjectRef;

/// Enough to reach the error above the frames of a Java stack.
const LOG_LINES: usize = 80;
const LOG_BYTES_MAX: usize = 64 << 10;

/// By the UID of the pod.
pub async fn sockets(api: &Api, pods: &[ObjectRef], deadline: Instant) -> HashMap<String, Sockets> {
    let mut by_node: BTreeMap<&str, Vec<Wanted>> = BTreeMap::new();
    for pod in pods {
        let Some(node) = pod.node_name() else { continue };
        let key = pod.key();
        let wanted =
            Wanted { namespace: key.namespace().into(), name: key.name().into(), uid: pod.meta().uid().into() };
        by_node.entry(node).or_default().push(wanted);
    }

    let answers = join_all(by_node.into_iter().map(|(node, pods)| sockets_on(api, node, pods, deadline))).await;
    answers.into_iter().flatten().flatten().collect()
}

async fn sockets_on(api: &Api, node: &str, pods: Vec<Wanted>, deadline: Instant) -> Option<Vec<(String, Sockets)>> {
    let body = serde_json::to_vec(&pods).ok()?.into();
    let answer = timeout_at(deadline, ask_kubelet(api, node, Method::POST, sockets::PATH, body)).await.ok()?.ok()?;
    let answer: Vec<Option<Listening>> = serde_json::from_slice(&answer).ok()?;

    let known = pods.into_iter().zip(answer).filter_map(|(pod, listening)| Some((pod.uid, listening?)));
    Some(known.map(|(uid, Listening { tcp, udp })| (uid, Sockets { tcp, udp })).collect())
}

pub async fn logs(api: &Api, wanted: &[(ObjectRef, Log)], deadline: Instant) -> HashMap<Log, String> {
    let answers = join_all(wanted.iter().map(|(pod, log)| last_lines(api, pod, log, deadline))).await;
    answers.into_iter().flatten().collect()
}

async fn last_lines(api: &Api, pod: &ObjectRef, log: &Log, deadline: Instant) -> Option<(Log, String)> {
    let choice = match log.lines {
        Lines::Last => String::new(),
        Lines::LastOfPreviousRun => "&previous=true".to_owned(),
        Lines::Recent => format!("&sinceSeconds={RECENT_LOG_SECS}"),
    };
    // Validation keeps these names free of what a URL would have to escape.
    let path = format!(
        "/containerLogs/{}/{}/{}?tailLines={LOG_LINES}&limitBytes={LOG_BYTES_MAX}{choice}",
        pod.key().namespace(),
        pod.key().name(),
        log.container,
    );
    let asking = ask_kubelet(api, pod.node_name()?, Method::GET, &path, Bytes::new());
    let text = timeout_at(deadline, asking).await.ok()?.ok()?;
    Some((log.clone(), String::from_utf8_lossy(&text).into_owned()))
}
