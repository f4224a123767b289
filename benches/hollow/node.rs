//! One node: its connections, its registration and heartbeats, and the statuses of its pods.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;

use crate::connection::Connection;
use crate::watch::Watch;
use crate::{Fleet, Watches};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The status is reported every five minutes.
const HEARTBEATS_PER_STATUS: u16 = 30;
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct Node {
    pub name: String,
    pub fleet: Arc<Fleet>,
    number: u16,
    is_registered: AtomicBool,
    pods_started: AtomicU8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Login {
    Kubelet,
    Proxy,
}

impl Node {
    pub fn new(number: u16, fleet: Arc<Fleet>) -> Self {
        let name = format!("hollow-{number:05}");
        Self { name, fleet, number, is_registered: AtomicBool::new(false), pods_started: AtomicU8::new(0) }
    }

    pub async fn run(self: Arc<Self>, kubelet: TlsConnector, proxy: TlsConnector) {
        let proxy = async {
            if self.fleet.config.watches != Watches::Pods {
                self.until_watches_start().await;
                self.stay_connected(Login::Proxy, &proxy).await;
            }
        };
        tokio::join!(self.stay_connected(Login::Kubelet, &kubelet), proxy);
    }

    pub async fn until_watches_start(&self) {
        // The fleet holds the sender.
        let _ = self.fleet.may_watch.subscribe().wait_for(|may| *may).await;
    }

    async fn stay_connected(self: &Arc<Self>, login: Login, tls: &TlsConnector) {
        let watches = Watch::all_of(self, login);
        let _wanted: Vec<_> = watches.iter().map(|_| self.fleet.counters.wanted.hold()).collect();
        loop {
            if let Err(error) = self.connect(login, tls, &watches).await {
                self.fleet.failed(&error);
            }
            sleep(RETRY_PAUSE + self.share_of(RETRY_PAUSE)).await;
        }
    }

    /// Does the work of one connection until it ends.
    async fn connect(self: &Arc<Self>, login: Login, tls: &TlsConnector, watches: &[Arc<Watch>]) -> Result<()> {
        let is_new = login == Login::Kubelet && !self.is_registered.load(Ordering::Relaxed);
        let turn = if is_new { Some(self.fleet.registering.acquire().await?) } else { None };
        let [high, low] = self.number.to_be_bytes();
        let (connection, driver) = Connection::open(&self.fleet, Ipv4Addr::new(127, 1, high, low), tls).await?;

        let mut tasks = JoinSet::new();
        let work = async {
            if is_new {
                self.register(&connection).await?;
            }
            drop(turn);
            for watch in watches {
                tasks.spawn(watch.clone().follow(self.clone(), connection.clone()));
            }
            match login {
                Login::Kubelet => self.send_heartbeats(&connection).await,
                Login::Proxy => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = driver => Ok(ended?),
            failed = work => failed,
        }
    }

    async fn register(&self, connection: &Connection) -> Result<()> {
        let [high, low] = self.number.to_be_bytes();
        let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110", "ephemeral-storage": "1Ti"});
        let node = json!({
            "metadata": {
                "name": self.name,
                "labels": {
                    "kubernetes.io/hostname": self.name,
                    "kubernetes.io/arch": "amd64",
                    "kubernetes.io/os": "linux",
                    "topology.kubernetes.io/zone": format!("zone-{}", self.number % 3),
                },
                "annotations": {
                    "flannel.alpha.coreos.com/backend-type": "vxlan",
                    "flannel.alpha.coreos.com/backend-data": format!(r#"{{"VNI":1,"VtepMAC":"02:00:00:01:{high:02x}:{low:02x}"}}"#),
                    "flannel.alpha.coreos.com/public-ip": self.address(),
                },
            },
            "status": {
                "capacity": resources,
                "allocatable": resources,
                "conditions": conditions(),
                "addresses": [{"type": "InternalIP", "address": self.address()}, {"type": "Hostname", "address": self.name}],
                "nodeInfo": {"architecture": "amd64", "operatingSystem": "linux", "kubeletVersion": "v1.36.0"},
            },
        });
        let node = match connection.call(Method::POST, "/api/v1/nodes", &node.to_string()).await? {
            Some(created) => Some(created),
            None => connection.call(Method::GET, &format!("/api/v1/nodes/{}", self.name), "").await?,
        };
        let node: Value = serde_json::from_slice(&node.context("the Node was not created")?)?;

        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": node["metadata"]["uid"]});
        let lease = json!({
            "metadata": {"name": self.name, "ownerReferences": [owner]},
            "spec": {"holderIdentity": self.name, "leaseDurationSeconds": 40, "renewTime": now(6)},
        });
        connection.call(Method::POST, LEASES, &lease.to_string()).await?;
        self.is_registered.store(true, Ordering::Relaxed);
        self.fleet.counters.registered.add(1);
        Ok(())
    }

    async fn send_heartbeats(&self, connection: &Connection) -> Result<()> {
        let counters = &self.fleet.counters;
        let lease = format!("{LEASES}/{}?skiffQuiet=1", self.name);
        let status = format!("/api/v1/nodes/{}/status?skiffQuiet=1", self.name);

        // The first pause is shorter, so that the heartbeats of all nodes are spread evenly.
        let mut pause = self.share_of(HEARTBEAT_INTERVAL);
        let mut beat = self.number;
        loop {
            let began = Instant::now();
            let renewal = json!({"spec": {"renewTime": now(6)}}).to_string();
            self.persist(connection, Method::PATCH, &lease, &renewal).await;
            counters.renewals.add(1);
            counters.slow_renewals.add((began.elapsed() > Duration::from_secs(1)).into());
            sleep(std::mem::replace(&mut pause, HEARTBEAT_INTERVAL)).await;

            beat = (beat + 1) % HEARTBEATS_PER_STATUS;
            if beat == 0 {
                let report = json!({"status": {"conditions": conditions()}}).to_string();
                self.persist(connection, Method::PATCH, &status, &report).await;
            }
        }
    }

    /// Reports the pod at `path` as running and ready.
    pub async fn start_pod(self: Arc<Self>, connection: Connection, path: String) {
        let [high, low] = self.number.to_be_bytes();
        let host = self.pods_started.fetch_add(1, Ordering::Relaxed) % 250 + 2;
        let ip = Ipv4Addr::new(10, 128 | high, low, host);
        let host_ip = self.address();
        let now = now(0);

        let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
            .map(|kind| format!(r#"{{"type":"{kind}","status":"True","lastTransitionTime":"{now}"}}"#))
            .join(",");
        let id = format!("{:064x}", ip.to_bits());
        let container = format!(
            r#"{{"name":"app","ready":true,"started":true,"restartCount":0,"image":"registry.test/app:1","imageID":"sha256:{id}","containerID":"containerd://{id}","state":{{"running":{{"startedAt":"{now}"}}}}}}"#
        );
        let status = format!(
            r#"{{"status":{{"phase":"Running","conditions":[{conditions}],"containerStatuses":[{container}],"startTime":"{now}","hostIP":"{host_ip}","hostIPs":[{{"ip":"{host_ip}"}}],"podIP":"{ip}","podIPs":[{{"ip":"{ip}"}}]}}}}"#
        );
        self.persist(&connection, Method::PATCH, &format!("{path}/status?skiffQuiet=1"), &status).await;
        self.fleet.counters.started.add(1);
    }

    /// Reports that the terminating pod at `path` has ended, and deletes it.
    pub async fn end_pod(self: Arc<Self>, connection: Connection, path: String) {
        let status = r#"{"status":{"phase":"Succeeded"}}"#;
        self.persist(&connection, Method::PATCH, &format!("{path}/status?skiffQuiet=1"), status).await;
        self.persist(&connection, Method::DELETE, &format!("{path}?gracePeriodSeconds=0"), "").await;
        self.fleet.counters.ended.add(1);
    }

    /// Repeats a write until it succeeds or its object is gone.
    async fn persist(&self, connection: &Connection, method: Method, path: &str, body: &str) {
        while let Err(error) = connection.call(method.clone(), path, body).await {
            self.fleet.failed(&error);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// From the range for benchmarks, RFC 2544.
    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + u32::from(self.number))
    }

    /// This node's part of `whole`, by its number.
    fn share_of(&self, whole: Duration) -> Duration {
        whole * u32::from(self.number) / u32::from(self.fleet.config.nodes)
    }
}

fn conditions() -> Value {
    let states = [("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False"), ("Ready", "True")];
    let condition = |(kind, status)| json!({"type": kind, "status": status, "reason": "KubeletReady", "lastHeartbeatTime": now(0), "lastTransitionTime": "2026-01-01T00:00:00Z"});
    states.into_iter().map(condition).collect()
}

/// RFC 3339 with so many digits after the seconds.
fn now(digits: usize) -> String {
    format!("{:.digits$}", jiff::Timestamp::try_from(SystemTime::now()).expect("a clock within the calendar"))
}
