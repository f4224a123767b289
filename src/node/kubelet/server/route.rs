//! Routes of the kubelet's API. Pure.

use skiff_base::escape::decode_query;

/// A request target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Healthz,
    Pods,
    /// Pods in the container runtime.
    RunningPods,
    Configuration,
    Summary,
    Metrics,
    ResourceMetrics,
    GroupMetrics,
    ProbeMetrics,
    HealthMetrics,
    /// skiff's own: directories for claims.
    LocalVolumes,
    /// skiff's own: searches all logs.
    LogSearch,
    /// skiff's own: backups and restores of local volumes.
    VolumeJobs,
    /// skiff's own: copies of local volumes between nodes, and fences.
    VolumeMirror,
    /// skiff's own: where pods listen.
    ListeningSockets,
    /// skiff's own: requests about the images of the cluster, and their blobs in both directions.
    ClusterImages,
    ImageUpload,
    ImageBlob,
    Logs(Place),
    Exec(Place),
    Attach(Place),
    PortForward {
        namespace: String,
        pod: String,
        uid: Option<String>,
    },
    Run(Place),
    /// A path in the node's log directory.
    NodeLogs(String),
}

/// A container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub namespace: String,
    pub pod: String,
    /// If the path has one, no other pod of that name is meant.
    pub uid: Option<String>,
    pub container: String,
}

impl Place {
    /// `NAMESPACE/POD[/UID]/CONTAINER`.
    fn parse(parts: &[&str]) -> Option<Self> {
        let (namespace, pod, uid, container) = match *parts {
            [namespace, pod, container] => (namespace, pod, None, container),
            [namespace, pod, uid, container] => (namespace, pod, Some(uid.to_owned()), container),
            _ => return None,
        };
        Some(Self { namespace: namespace.into(), pod: pod.into(), uid, container: container.into() })
    }
}

/// Whether a path with `wanted` means the pod with `uid`. The API knows a static pod by the UID of its mirror.
pub(super) fn means_pod(wanted: Option<&str>, uid: &str, mirror_uid: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| wanted.is_empty() || wanted == uid || Some(wanted) == mirror_uid)
}

impl Route {
    pub fn parse(path: &str) -> Option<Self> {
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        Some(match parts.as_slice() {
            ["healthz"] | ["healthz", "ping" | "log" | "syncloop"] => Self::Healthz,
            ["pods"] => Self::Pods,
            ["runningpods"] => Self::RunningPods,
            ["configz"] => Self::Configuration,
            ["stats", "summary"] => Self::Summary,
            ["metrics"] => Self::Metrics,
            ["metrics", "resource"] => Self::ResourceMetrics,
            ["metrics", "cadvisor"] => Self::GroupMetrics,
            ["metrics", "probes"] => Self::ProbeMetrics,
            ["metrics", "slis"] => Self::HealthMetrics,
            ["localVolumes"] | ["localVolumes", "list"] => Self::LocalVolumes,
            ["logSearch"] => Self::LogSearch,
            ["listeningSockets"] => Self::ListeningSockets,
            ["clusterImages"] => Self::ClusterImages,
            ["clusterImages", "upload"] => Self::ImageUpload,
            ["clusterImages", "blob"] => Self::ImageBlob,
            ["volumeJobs"] => Self::VolumeJobs,
            ["volumeMirror"] | ["volumeMirror", "inspect"] => Self::VolumeMirror,
            ["containerLogs", rest @ ..] if rest.len() == 3 => Self::Logs(Place::parse(rest)?),
            ["exec", rest @ ..] => Self::Exec(Place::parse(rest)?),
            ["attach", rest @ ..] => Self::Attach(Place::parse(rest)?),
            ["run", rest @ ..] => Self::Run(Place::parse(rest)?),
            ["portForward", namespace, pod, uid @ ..] if uid.len() <= 1 => {
                let uid = uid.first().map(|uid| (*uid).to_owned());
                Self::PortForward { namespace: (*namespace).into(), pod: (*pod).into(), uid }
            }
            ["logs", path @ ..] => Self::NodeLogs(path.join("/")),
            _ => return None,
        })
    }
}

/// Decoded query parameters.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode_query(key), decode_query(value))
        });
        Self(pairs.collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    }

    pub fn flag(&self, name: &str) -> bool {
        matches!(self.get(name), Some("1" | "true" | "True" | "TRUE" | "t"))
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_may_have_the_uid_of_its_pod() {
        let exec = |uid: Option<&str>| {
            let uid = uid.map(str::to_owned);
            Some(Route::Exec(Place { namespace: "ns".into(), pod: "pod".into(), uid, container: "c".into() }))
        };
        assert_eq!(Route::parse("/exec/ns/pod/some-uid/c"), exec(Some("some-uid")));
        assert_eq!(Route::parse("/exec/ns/pod/c"), exec(None));
        assert!(matches!(Route::parse("/portForward/ns/pod/u"), Some(Route::PortForward { uid: Some(_), .. })));
        assert_eq!(Route::parse("/exec/ns"), None);
    }

    #[test]
    fn queries_are_decoded_in_order() {
        let query = Query::parse("command=sh&command=-c&command=echo+a%26b&tty=1");
        assert_eq!(query.all("command"), ["sh", "-c", "echo a&b"]);
        assert!(query.flag("tty") && !query.flag("input"));
    }

    #[test]
    fn a_uid_does_not_reach_a_later_pod_of_the_same_name() {
        let means =
            [None, Some("own"), Some("mirror"), Some("earlier")].map(|uid| means_pod(uid, "own", Some("mirror")));
        assert_eq!(means, [true, true, true, false]);
    }
}
