//! The controllers and the scheduler, which run on the leader.
//!
//! They start when this server becomes the leader and stop when it is deposed. The store rejects writes of a deposed
//! leader.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::backend::LocalBackend;
use super::dns;
use super::local_storage::{Kubelets, LocalNodes};
use super::packaged::PackagedControllers;
use super::server::{Server, backups};
use super::signing::TokenSigner;
use skiff_apiserver::Api;
use skiff_base::clock::ClockRef;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder, ObjectEvent};
use skiff_cluster::cluster::{PeerClient, failover_obstacle};
use skiff_config::components::{COREDNS, LOCAL_STORAGE};
use skiff_config::shared::{Area, Shared};
use skiff_controllers::CONTROLLERS;
use skiff_controllers::node::failover::Setting;
use skiff_controllers::runtime::{self, Settings, SignerRef};
use skiff_controllers::{autoscaler, local_path};
use skiff_object::User;
use skiff_object::kind::SERVICE;
use skiff_object::view::Reference;
use skiff_scheduler as scheduler;
use skiff_site_settings::{Current, restarting};
use skiff_store::{Role, Store};
use skiff_volume_backup::{self as volume_backup, Backups};

const STOP_LIMIT: Duration = Duration::from_secs(10);
const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

/// Dependencies of the controllers and the scheduler.
pub struct ControllerManager {
    pub api: Arc<Api>,
    pub cache: Arc<Cache>,
    pub clock: ClockRef,
    pub rand: RandRef,
    pub settings: Settings,
    pub run_controllers: bool,
    /// If it is enabled.
    pub scheduler: Option<Arc<scheduler::Config>>,
    pub packaged: PackagedControllers,
    /// If it is enabled.
    pub storage_path: Option<String>,
    pub shared: Current,
    pub backups: backups::Current,
    pub restic_cache_dir: PathBuf,
    pub has_dns: bool,
    pub peer_client: PeerClient,
}

impl ControllerManager {
    pub fn of(server: &Server, cache: Arc<Cache>) -> Self {
        let Server { config, api, pki, clock, rand, .. } = server;
        Self {
            api: api.clone(),
            cache,
            clock: clock.clone(),
            rand: rand.clone(),
            settings: Settings {
                cluster_cidrs: config.network.cluster_cidrs.clone(),
                node_mask_sizes: config.node_mask_sizes,
                root_ca: pki.server_ca.pem().to_owned(),
                signer: Some(SignerRef(Arc::new(TokenSigner(pki.clone())))),
                load_balancer: config.servicelb(),
                eviction_rates: config.eviction_rates,
                terminated_pods_max: config.terminated_pods_max,
                time_zone: Some(super::time_zone::local()),
                node_grace: Some(config.failures.node_monitor_grace_period.0),
                ..Settings::default()
            },
            run_controllers: config.run_controllers,
            scheduler: config.run_scheduler.then(|| config.scheduler.clone()),
            packaged: PackagedControllers::of(config, server.settings.current(), server.peer_client.clone()),
            storage_path: config
                .components
                .has(&LOCAL_STORAGE)
                .then(|| config.local_storage_path.display().to_string()),
            shared: server.settings.current(),
            backups: server.backups.clone(),
            restic_cache_dir: config.data_dir.join("restic-cache"),
            has_dns: config.components.has(&COREDNS),
            peer_client: server.peer_client.clone(),
        }
    }

    /// Runs the controllers in `scope` while this server is the leader.
    pub fn follow_leadership(self, scope: &Scope, role: watch::Receiver<Role>) {
        scope.supervise_to_end("leadership", (self, scope.clone(), role), |(manager, scope, role)| {
            Box::pin(manager.lead(scope, role))
        });
    }

    async fn lead(&self, scope: &Scope, role: &mut watch::Receiver<Role>) {
        loop {
            let leading = tokio::select! {
                leading = role.wait_for(|role| matches!(role, Role::Leader { .. })) => leading.map(|role| *role),
                () = scope.stopping() => return,
            };
            let Ok(leading) = leading else { return };
            let loops = scope.owned_child("loops");
            self.start(&loops, leading.term());
            let deposed = tokio::select! {
                changed = role.wait_for(|role| *role != leading) => changed.is_ok(),
                () = scope.stopping() => false,
            };
            if !loops.stop(STOP_LIMIT).await {
                tracing::warn!("some controllers did not stop in time");
            }
            if !deposed {
                return;
            }
            tracing::info!("this server is no longer the leader; stopped its controllers");
        }
    }

    fn start(&self, scope: &Scope, term: u64) {
        if self.run_controllers {
            let user = User::named("system:kube-controller-manager", &["system:authenticated"]);
            let client = self.client(user, "kube-controller-manager", term);
            let recorder =
                EventRecorder::start(scope, client.clone(), self.clock.clone(), "kube-controller-manager", "");
            self.start_controllers(scope, client.clone(), recorder.clone());
            autoscaler::start(scope, &self.cache, &client, &recorder);
            self.report_allocation_faults(&recorder);
            if self.has_dns {
                dns::watch(scope, &self.cache, &recorder);
            }
            if let Some(path) = &self.storage_path {
                self.start_local_storage(scope, client.clone(), recorder.clone(), path.clone());
            }
            self.start_images(scope, client.clone());
            self.packaged.start(scope, &self.cache, &client, &recorder);
        }
        if let Some(config) = &self.scheduler {
            let user = User::named("system:kube-scheduler", &["system:authenticated"]);
            let client = self.client(user, "kube-scheduler", term);
            let recorder = EventRecorder::start(scope, client.clone(), self.clock.clone(), scheduler::NAME, "");
            scheduler::start(scope, config, &self.cache, &client, &recorder, &self.rand);
        }
    }

    fn start_controllers(&self, scope: &Scope, client: Client, recorder: EventRecorder) {
        let cache = self.cache.clone();
        let fixed = self.settings.clone();
        let api = self.api.clone();
        let peers = self.peer_client.clone();
        let used = |shared: &Shared| shared.values.only(&[Area::Failover, Area::LoadBalancer]);

        restarting(scope, "controllers", self.shared.clone(), used, move |scope, shared| {
            let mut settings = fixed.clone();
            if shared.failover {
                settings.failover = Some(follow_failover(scope, api.store.clone(), peers.clone()));
                skiff_images::start_standby(scope, &skiff_images::Nodes::new(api.clone(), None), &cache);
            }
            if let Some(load_balancer) = &mut settings.load_balancer {
                load_balancer.pools.clone_from(&shared.load_balancer.servicelb_pool);
                load_balancer.control_plane_vips.clone_from(&shared.load_balancer.control_plane_vip);
            }
            runtime::start(scope, &cache, &client, &recorder, settings, CONTROLLERS);
        });
    }

    fn start_images(&self, scope: &Scope, client: Client) {
        let api = self.api.clone();
        let cache = self.cache.clone();
        restarting(scope, "images", self.backups.backups.clone(), backups::Backups::values, move |scope, now| {
            let nodes = skiff_images::Nodes::new(api.clone(), None);
            skiff_images::start(scope, &nodes, &cache, &client, now.repositories.clone());
        });
    }

    fn start_local_storage(&self, scope: &Scope, client: Client, recorder: EventRecorder, path: String) {
        let api = self.api.clone();
        let cache = self.cache.clone();
        let cache_dir = self.restic_cache_dir.clone();
        restarting(
            scope,
            "local storage",
            self.backups.backups.clone(),
            backups::Backups::values,
            move |scope, now| {
                let backups = now.repositories.clone().zip(now.shared.volume_backups.clone());
                let ctx = Arc::new(volume_backup::Context {
                    cache: cache.clone(),
                    client: client.acting_as(User::service_account("kube-system", volume_backup::ACCOUNT)),
                    recorder: recorder.reporting_as(volume_backup::ACCOUNT),
                    kubelets: Arc::new(Kubelets(api.clone())),
                    backups: backups
                        .map(|(repositories, config)| Backups::new(repositories, config, cache_dir.clone())),
                    default_path: path.as_str().into(),
                });
                volume_backup::start(scope, &ctx);
                local_path::start(scope, &cache, &client, &recorder, Arc::new(LocalNodes(ctx)), &path);
            },
        );
    }

    /// Once for each leader is enough: the API stores no such Service, and its ranges change with a restart.
    fn report_allocation_faults(&self, recorder: &EventRecorder) {
        for fault in self.api.allocator.faults() {
            tracing::warn!(service = fault.service.key().as_str(), "{}", fault.message);
            recorder.record(ObjectEvent::warning(Reference::to(&SERVICE, &fault.service), fault.reason, fault.message));
        }
    }

    fn client(&self, user: Arc<User>, agent: &str, term: u64) -> Client {
        Client::new(Arc::new(LocalBackend { api: self.api.clone(), term }), user, agent)
    }
}

/// Fail-over is on only while the members allow it. The first server of a cluster has to start with the flag all the same.
fn follow_failover(scope: &Scope, store: Store, peers: PeerClient) -> watch::Receiver<Setting> {
    let (sender, setting) = watch::channel(Setting::Off);
    let update = move || {
        let obstacle = failover_obstacle(&store, peers.directory());
        let now = if obstacle.is_some() { Setting::Refused } else { Setting::On };
        match obstacle {
            _ if sender.send_replace(now) == now => (),
            Some(why) => tracing::error!("--failover is refused: {why}"),
            None => tracing::info!("fail-over is on"),
        }
    };
    update();
    scope.supervise_with("fail-over setting", update, |update| {
        Box::pin(async move {
            loop {
                tokio::time::sleep(MEMBERS_INTERVAL).await;
                update();
            }
        })
    });
    setting
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_apiserver::authz::bootstrap;

    #[test]
    fn every_controller_has_a_cluster_role() {
        let roles: Vec<String> = bootstrap::objects().iter().map(|(key, _)| key.name().to_owned()).collect();
        for controller in CONTROLLERS.iter().filter(|controller| !controller.name.starts_with("system:")) {
            let role = format!("system:controller:{}", controller.name);
            assert!(roles.contains(&role), "missing role {role}");
        }
    }
}
