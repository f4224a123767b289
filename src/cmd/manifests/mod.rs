//! The manifests folder of this server: writes the packaged manifests and starts the controller, on followers too.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use skiff_apiserver::Api;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_cluster::cluster::MemberDirectory;
use skiff_config::ServerConfig;
use skiff_config::components::COMPONENTS;
use skiff_controllers::addons::shipped::{self, Packaged};
use skiff_controllers::addons::{Addons, Kinds, Membership, Role};
use skiff_object::{Gvk, Kind, User};
use skiff_store::Store;

use super::server::Server;

const COMPONENT: &str = "skiff-addons";

pub fn start(scope: &Scope, server: &Server, cache: Arc<Cache>) {
    let Server { config, backend, peer_client, clock, rand, .. } = server;
    // The folder may be read-only, full, or a link to a disk that is not mounted yet. The cluster works without it.
    let folder = config.data_dir.join("server/manifests");
    let packaged = packaged(config);
    if let Err(error) = shipped::lay_out(&folder, &packaged) {
        tracing::warn!(error = %ErrorChain(&error), "cannot write the packaged manifests until the next start");
    }
    if !config.run_controllers {
        return;
    }

    let api = backend.api.clone();
    let peer_client = peer_client.clone();
    let client = Client::new(backend.clone(), User::named("system:skiff:addons", &["system:masters"]), COMPONENT);
    let addons = Addons {
        recorder: EventRecorder::start(scope, client.clone(), clock.clone(), COMPONENT, &config.node.name),
        client,
        cache,
        kinds: kinds_of(&api),
        rand: rand.clone(),
        folder,
        ledger: config.data_dir.join("server/applied-manifests.json"),
        packaged,
        skipped: config.components.unknown().map(str::to_owned).collect(),
        server: config.node.name.clone(),
        membership: Arc::new(move || membership(&api.store, peer_client.directory())),
    };
    addons.start(scope);
}

fn packaged(config: &ServerConfig) -> Vec<Packaged> {
    let dns = config.network.cluster_dns.first();
    let values = [
        ("CLUSTER_DNS", dns.map_or_else(String::new, ToString::to_string)),
        ("CLUSTER_DNS_FAMILY", if dns.is_some_and(|ip| ip.is_ipv6()) { "IPv6" } else { "IPv4" }.into()),
    ];

    let packaged = COMPONENTS.iter().filter_map(|component| {
        let manifest = component.manifest.as_ref()?;
        let is_enabled = config.components.has(component);
        Some(Packaged { file: manifest.file, text: manifest.filled(&values), is_enabled })
    });
    packaged.collect()
}

fn membership(store: &Store, directory: &MemberDirectory) -> Membership {
    // Not the store's own list: with etcd, that has only the servers that are running.
    let mut members = directory.all_stored();
    members.retain(|member| !member.is_removed);

    // After a start, the stored members are incomplete at least until this server has registered.
    let is_complete = members.iter().any(|member| member.number() == store.id());
    Membership {
        role: if store.leads() { Role::Leader } else { Role::Follower },
        servers: is_complete.then(|| members.into_iter().map(|member| member.name).collect()),
    }
}

/// Finds a kind among the served ones, including custom resources.
fn kinds_of(api: &Arc<Api>) -> Kinds {
    let api = api.clone();
    Arc::new(move |api_version, kind| {
        let gvk = Gvk::of(api_version, kind);
        let resource = api.registry.find_kind(&gvk)?;
        Some(Kind {
            group: gvk.group,
            version: gvk.version,
            kind: gvk.kind,
            plural: resource.plural.to_string().into(),
            namespaced: resource.is_namespaced(),
        })
    })
}
