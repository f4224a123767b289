//! Parts of a server for tests.

#![allow(clippy::unwrap_used, reason = "only tests use it")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::join::tokens::JoinTokens;
use crate::settings::AgentSettings;
use skiff_apiserver::Api;
use skiff_apiserver::testing::{NOW, World};
use skiff_client::{Backend, Client, WatchStream};
use skiff_object::{Answer, Call, Status, User};
use skiff_security::join::JoinToken;
use skiff_security::pki::Pki;
use skiff_settings::NetworkConfig;
use skiff_store::Store;

struct Local(Arc<Api>);

impl Backend for Local {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        self.0.handle(call)
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async move { self.0.watch(call) })
    }
}

/// A client of an administrator.
pub fn client(world: &World) -> Client {
    Client::new(Arc::new(Local(world.api.clone())), User::named("t", &["system:masters"]), "test")
}

/// The certificates and tokens of a server whose token has the secret `sesame`.
pub fn credentials(folder: &Path, store: &Store) -> (Arc<Pki>, Arc<JoinTokens>) {
    let pki = Pki::open(&folder.join("tls"), Vec::new(), NOW).unwrap();
    let token = JoinToken::ensure(&folder.join("token"), Some("sesame"), pki.server_ca.pem()).unwrap();
    let tokens = JoinTokens::open(token, None, folder, &pki, (store.clone(), None)).unwrap();
    (Arc::new(pki), tokens)
}

/// The settings of the agent `edge-1`, which joins the server at `authority`.
pub fn agent(data_dir: &Path, authority: &str, token: &str) -> AgentSettings {
    AgentSettings {
        data_dir: data_dir.to_owned(),
        name: "edge-1".into(),
        ips: vec![[127, 0, 0, 1].into()],
        server: format!("https://{authority}").parse().unwrap(),
        token: Some(token.parse().unwrap()),
        heartbeat_interval: Duration::from_secs(10),
        check_network: |_| Ok(()),
        remember_name: |_, _| (),
    }
}

/// The settings of a cluster without address ranges.
pub fn network() -> NetworkConfig {
    NetworkConfig {
        cluster_cidrs: Vec::new(),
        service_cidrs: Vec::new(),
        node_ports: 30_000..=32_767,
        cluster_dns: Vec::new(),
        cluster_domain: "cluster.local".into(),
        backend: Default::default(),
        has_policies: true,
        needs_private_addresses: true,
        masquerades_ipv6: false,
    }
}
