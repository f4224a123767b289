//! The first stage: opens the store, and the keys and certificates that belong to it.

use std::sync::Arc;

use anyhow::{Context, Result, bail};

use super::{Stages, member};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_cluster::cluster::{self, MemberDirectory, PeerClient};
use skiff_cluster::datastore::{self, OpenedDatastore};
use skiff_cluster::identities::open_identities;
use skiff_cluster::{encryption, founding};
use skiff_config::ServerConfig;
use skiff_host::ranges::Cluster;
use skiff_security::encryption::Keyring;
use skiff_security::join::JoinToken;
use skiff_security::pki::Pki;
use skiff_store::Etcd;
use skiff_store::{Options, Store};

/// The cluster's state, and what this server needs to reach the other members.
pub struct State {
    pub store: Store,
    pub pki: Arc<Pki>,
    pub token: JoinToken,
    pub peer_client: PeerClient,
    pub datastore: Datastore,
    /// The data directory had a cluster before this start.
    pub has_run_before: bool,
}

pub enum Datastore {
    BuiltIn(Arc<Keyring>),
    Etcd(Etcd),
}

/// Returns the configuration too: a server that joins takes its networks from the cluster.
pub async fn open(
    root: &Scope,
    stages: &mut Stages,
    mut config: ServerConfig,
    clock: ClockRef,
) -> Result<(ServerConfig, State)> {
    let server_dir = config.data_dir.join("server");
    let has_run_before = server_dir.join("token").exists();
    let cluster::Prepared { network, joins, members } = cluster::prepare((&config).into()).await?;
    config.network = network;
    let directory = MemberDirectory::new();
    let rejoins = members.iter().any(|member| member.name != config.node.name);
    members.into_iter().for_each(|member| directory.learn(member));
    let peer_client = PeerClient::new(directory.clone());

    let scope = stages.next(root, "store");
    let (store, pki, token, datastore) = match config.datastore.clone() {
        Some(etcd) => {
            let opened = datastore::open((&config).into(), &etcd, clock.clone(), &scope).await?;
            let OpenedDatastore { store, pki, token, etcd, network, lock } = opened;
            config.network = network;
            stages.lock = Some(lock);
            reserve_ranges(stages, &config).await?;
            (store, pki, token, Datastore::Etcd(etcd))
        }
        None => {
            datastore::refuse_external(&server_dir)?;
            // Before this server becomes a member that the others would miss.
            reserve_ranges(stages, &config).await?;
            let keyring = encryption::open(&server_dir, &config.encryption).await?;
            let options = Options {
                network: Arc::new(peer_client.clone()),
                joins,
                rejoins,
                seal: keyring.seal(),
                ..Options::new(server_dir.join("db"))
            };
            let opening = open_built_in(&config, options, &scope, clock.clone());
            let (store, pki, token) = opening.await.map_err(|error| encryption::explain(error, &server_dir))?;
            (store, pki, token, Datastore::BuiltIn(keyring))
        }
    };

    skiff_config::node_name::remember_for_server(&server_dir, &config.node.name);
    directory.open(store.clone());
    peer_client.open(member(&config, &store), &pki)?;
    Ok((config, State { store, pki, token, peer_client, datastore, has_run_before }))
}

async fn reserve_ranges(stages: &mut Stages, config: &ServerConfig) -> Result<()> {
    if config.run_node {
        stages.ranges.take(&config.data_dir, &config.network, Cluster::Existing).await?;
    }
    Ok(())
}

/// Opens the embedded store, and the certificates and token of this server.
async fn open_built_in(
    config: &ServerConfig,
    options: Options,
    scope: &Scope,
    clock: ClockRef,
) -> Result<(Store, Arc<Pki>, JoinToken)> {
    let folder = config.data_dir.join("server");
    let joins = options.joins;
    let settings = config.into();
    let (store, opened) = tokio::join!(Store::open(options, scope), open_identities(&settings, &folder, clock));
    let store = store.with_context(|| format!("cannot open the store in {}", folder.join("db").display()))?;
    founding::refuse_empty(&folder, &store)?;
    store.set_election_timeout(config.election_timeout).await;
    let (pki, token) = opened?;
    if !joins && config.server.is_some() && store.members().borrow().voters == [store.id()] {
        bail!(
            "{} already contains a cluster: omit --server, or choose an empty --data-dir to join another cluster",
            folder.display()
        );
    }
    Ok((store, pki, token))
}
