//! Connects snapshots and the repositories of volumes to the cluster's settings, the API's port and the join token.

use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::Server;
use super::backup_key::{self, KeySecret};
use skiff_apiserver::answer::read_body;
use skiff_apiserver::extension::Reply;
use skiff_backup::repositories::Repositories;
use skiff_backup::{Backup, save_request};
use skiff_base::clock::ClockRef;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_cluster::cluster::{ClusterServer, SealedWithToken, parse_body};
use skiff_cluster::join::tokens::JoinTokens;
use skiff_config::shared::record::PLACE;
use skiff_config::shared::{Area, Shared, Values};
use skiff_object::{Reason, Status};
use skiff_recovery::ServerKeys;
use skiff_site_settings::{duties, restarting};
use skiff_store::Store;
use skiff_volume_gateway::CurrentRepositories;

static NOT_STARTED: Fault = Fault::error(
    "BackupsNotStarted",
    "this server saves no snapshots and backups",
    "Correct the settings of the bucket with `skiff config set`.",
);

/// What works with the present settings of snapshots and backups.
pub struct Backups {
    /// Only the settings of backups in it are current.
    pub shared: Arc<Shared>,
    /// `None` without `--volume-backups`.
    pub repositories: Option<Arc<Repositories>>,
    /// `None` if the state is in etcd.
    pub snapshots: Option<Arc<Backup>>,
    /// It stops when those settings change.
    scope: Scope,
}

#[derive(Clone)]
pub struct Current {
    pub backups: watch::Receiver<Arc<Backups>>,
    settings: skiff_site_settings::Current,
}

/// What [`Backups`] need besides their settings.
pub struct Setup {
    pub store: Store,
    pub client: Client,
    pub tokens: Arc<JoinTokens>,
    /// `None` if the state is in etcd.
    pub keys: Option<ServerKeys>,
    pub clock: ClockRef,
    pub name: String,
    /// The name that this server had at its last start, if that was another.
    pub former_name: Option<String>,
    /// The settings at the end of this server's last run. An edit of its files may have changed them since.
    pub former_values: Option<Values>,
    pub is_drill: bool,
    pub is_safe_mode: bool,
}

impl Backups {
    pub fn values(&self) -> Values {
        of_backups(&self.shared)
    }
}

impl Current {
    pub fn get(&self) -> Arc<Backups> {
        self.backups.borrow().clone()
    }

    /// Waits until a change of the settings has taken effect, for a command that follows `skiff config set` at once.
    pub async fn latest(&self) -> Arc<Backups> {
        let is_current = |backups: &Arc<Backups>| backups.values() == of_backups(&self.settings.borrow());
        // It fails only when the server stops.
        let _ = self.backups.clone().wait_for(is_current).await;
        self.get()
    }

    pub fn repositories(&self) -> CurrentRepositories {
        let current = self.clone();
        Arc::new(move || current.get().repositories.clone())
    }
}

impl SealedWithToken for Current {
    fn reseal(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(repositories) = &self.get().repositories {
                backup_key::reseal_soon(repositories).await;
            }
        })
    }

    fn after_rotation(&self) {
        // The destination and the new token restore a site only with a snapshot that this token opens.
        if let Backups { snapshots: Some(snapshots), repositories: Some(_), .. } = &*self.get() {
            snapshots.take_soon();
        }
    }
}

impl Setup {
    pub fn start(self, scope: &Scope, settings: skiff_site_settings::Current) -> Current {
        let mut place = place_of(self.former_values.as_ref().unwrap_or(&settings.borrow().values));
        let backups = restarting(scope, "backups", settings.clone(), of_backups, move |scope, shared| {
            let started = self.start_with(scope, shared);
            let failure = started.as_ref().err().map(|error| format!("{error:#}"));
            NOT_STARTED.set("", failure.as_deref());

            let (repositories, snapshots) = started.unwrap_or_default();
            // Without a snapshot, a new destination would restore nothing until the next scheduled one.
            let is_moved = std::mem::replace(&mut place, place_of(&shared.values)) != place;
            if let Some(snapshots) = snapshots.as_ref().filter(|_| is_moved) {
                snapshots.take_soon();
            }
            Arc::new(Backups { shared: shared.clone(), repositories, snapshots, scope: scope.clone() })
        });
        Current { backups, settings }
    }

    fn start_with(&self, scope: &Scope, shared: &Shared) -> Result<(Option<Arc<Repositories>>, Option<Arc<Backup>>)> {
        let repositories = shared.volume_backups.as_ref().map(|wanted| {
            let secret =
                KeySecret { client: self.client.clone(), tokens: self.tokens.clone(), store: self.store.clone() };
            let open = if self.is_drill { Repositories::read_only } else { Repositories::new };
            open(wanted.destination.clone(), Box::new(secret), self.clock.clone())
        });
        let repositories = repositories.transpose()?;
        let snapshots = self.keys.clone().map(|keys| self.start_snapshots(scope, shared, keys, repositories.as_ref()));

        if let Some(repositories) = &repositories {
            backup_key::follow_token(scope, repositories.clone(), self.tokens.clone());
        }
        duties::watch_destination(scope, shared, repositories.clone(), &self.store, self.clock.clone());
        Ok((repositories, snapshots.transpose()?))
    }

    fn start_snapshots(
        &self,
        scope: &Scope,
        shared: &Shared,
        keys: ServerKeys,
        repositories: Option<&Arc<Repositories>>,
    ) -> Result<Arc<Backup>> {
        let store = self.store.clone();
        let clock = self.clock.clone();
        let backup = Backup::new(store, Box::new(keys), clock, self.name.clone(), shared.backup.clone())?;
        if let Some(former) = &self.former_name {
            backup.adopt_snapshots_of(former);
        }
        if let Some((repositories, volumes)) = repositories.zip(shared.volume_backups.as_ref()) {
            backup.copy_beside(repositories.clone());
            backup.keep_as_long_as(volumes.retention);
        }

        // Snapshots of the state that needs repair must not displace the older ones.
        if !self.is_safe_mode {
            backup.start(scope);
            if repositories.is_some() {
                backup.follow_volumes(scope);
            }
        }
        Ok(backup)
    }
}

fn place_of(values: &Values) -> Values {
    values.filtered(|name| PLACE.contains(&name))
}

fn of_backups(shared: &Shared) -> Values {
    shared.values.only(&[Area::Backups])
}

/// The routes of `skiff snapshot save`, and of the backups of nodes.
pub fn routes(server: &Server, cluster: Arc<ClusterServer>) -> Router {
    let saving = Router::new().route(save_request::PATH, post(save)).with_state(server.backups.clone());
    let nodes = skiff_volume_gateway::routes(server.api.clone(), server.backups.repositories());
    cluster.for_administrators(saving).merge(nodes)
}

async fn save(State(current): State<Current>, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    let backups = current.latest().await;
    let Some(snapshots) = &backups.snapshots else {
        let why = "the state is in etcd (--datastore-endpoint): save it with `etcdctl snapshot save`";
        return Err(Status::new(Reason::Conflict, why));
    };

    // Its successor would write the same ledger.
    tokio::select! {
        saved = save_request::take(snapshots, parse_body(&body)?) => Ok(Reply::json(&saved?)),
        () = backups.scope.stopping() => {
            Err(Status::new(Reason::ServiceUnavailable, "the server stops, or its settings have changed: try again"))
        }
    }
}
