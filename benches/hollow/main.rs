//! Hollow nodes: what agents ask of an API server, without containers. `benches/scale.py` drives this program.
//!
//! Each node has its own certificate, source address and TLS connections. It registers, renews its Lease, holds an
//! agent's watches, and reports that its pods run or have ended. It keeps no objects.
//!
//! The argument is a [`Config`] in JSON. Each line of stdin is a command, answered with the [`Counters`] in JSON:
//! `watch` starts the watches, `fail N` silences the last N nodes, `flood N` overloads the server through N
//! connections until the next `flood`, and any other line only reads.

#![allow(clippy::disallowed_methods, reason = "a load generator is not supervised")]

mod connection;
mod flood;
mod node;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch::Sender};

use connection::Authority;
use node::Node;

/// Nodes that register at the same time.
const REGISTERING_MAX: usize = 64;

#[derive(Deserialize)]
struct Config {
    /// On the loopback interface.
    server: SocketAddr,
    server_ca: PathBuf,
    client_ca: PathBuf,
    /// In PKCS #8.
    client_ca_key: PathBuf,
    nodes: u16,
    watches: Watches,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Watches {
    /// Only the node's pods.
    Pods,
    /// Those of `skiff agent`, in its protocol.
    Agent,
    /// Those of upstream's kubelet and kube-proxy.
    Upstream,
}

#[derive(Default, Serialize)]
struct Counter(AtomicI64);

/// Counts one while it lives.
struct Held<'a>(&'a Counter);

#[derive(Default, Serialize)]
struct Counters {
    registered: Counter,
    /// Watches that the nodes want, and those that are open.
    wanted: Counter,
    watching: Counter,
    lists: Counter,
    renewals: Counter,
    /// Renewals that took more than a second.
    slow_renewals: Counter,
    started: Counter,
    ended: Counter,
    received_bytes: Counter,
    /// Responses with 429, and those of them without Retry-After.
    throttled: Counter,
    throttled_without_retry_after: Counter,
    errors: Counter,
}

struct Fleet {
    config: Config,
    counters: Counters,
    registering: Semaphore,
    may_watch: Sender<bool>,
}

impl Counter {
    /// Returns the previous value.
    fn add(&self, amount: i64) -> i64 {
        self.0.fetch_add(amount, Ordering::Relaxed)
    }

    fn hold(&self) -> Held<'_> {
        self.add(1);
        Held(self)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

impl Fleet {
    /// Counts an error, and prints fewer and fewer of them.
    fn failed(&self, error: &anyhow::Error) {
        let count = self.counters.errors.add(1).unsigned_abs() + 1;
        if count.is_power_of_two() {
            eprintln!("error {count}: {error:#}");
        }
    }
}

fn main() -> Result<()> {
    let config: Config = serde_json::from_str(&std::env::args().nth(1).context("usage: skiff-hollow CONFIG")?)?;
    anyhow::ensure!(config.server.ip().is_loopback(), "the server must be on the loopback interface");
    let authority = Authority::read(&config)?;
    let proxy = authority.client("system:kube-proxy", None)?;
    let fleet = Arc::new(Fleet {
        config,
        counters: Counters::default(),
        registering: Semaphore::new(REGISTERING_MAX),
        may_watch: Sender::new(false),
    });

    // One thread leaves the other cores to the server.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut nodes = Vec::new();
    for number in 0..fleet.config.nodes {
        let node = Arc::new(Node::new(number, fleet.clone()));
        let own = authority.client(&format!("system:node:{}", node.name), Some("system:nodes"))?;
        nodes.push(runtime.spawn(node.run(own, proxy.clone())));
    }

    let flooder = authority.client(flood::USER, None)?;
    let mut flood = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        if line == "watch" {
            fleet.may_watch.send_replace(true);
        } else if let Some(count) = line.strip_prefix("fail ") {
            nodes.drain(nodes.len().saturating_sub(count.parse()?)..).for_each(|node| node.abort());
        } else if let Some(count) = line.strip_prefix("flood ") {
            let connections = (0..count.parse()?).map(|_| runtime.spawn(flood::run(fleet.clone(), flooder.clone())));
            std::mem::replace(&mut flood, connections.collect()).into_iter().for_each(|connection| connection.abort());
        }
        println!("{}", serde_json::to_string(&fleet.counters)?);
    }
    runtime.shutdown_background();
    Ok(())
}
