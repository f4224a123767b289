//! The parts of ingress, Gateway API, Helm charts and upgrades that run on the leader.

use std::sync::Arc;

use super::server_liveness;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_cluster::cluster::PeerClient;
use skiff_config::ServerConfig;
use skiff_config::components::{
    Component, Components, GATEWAY_API, HELM_CONTROLLER, LOCAL_STORAGE, SERVICELB, TRAEFIK, UPGRADE_CONTROLLER,
};
use skiff_config::shared::{Area, Shared};
use skiff_controllers::addons::definitions::Definitions;
use skiff_controllers::helm;
use skiff_controllers::runtime::{self, Settings};
use skiff_ingress as ingress;
use skiff_ingress::controller::{Certificates, LoadBalancer, Neighbours};
use skiff_object::User;
use skiff_object::view::gateway;
use skiff_runtime::images::cluster::api::CLUSTER_IMAGE;
use skiff_site_settings::{Current, restarting};
use skiff_upgrade as upgrade;
use skiff_volume_api::backups::{VOLUME_BACKUP, VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::replicated::REPLICATED_VOLUME;

/// Definitions, with the components that all have to be enabled for them.
static DEFINITIONS: [(&[&Component], Definitions); 6] = [
    (&[], Definitions { kinds: &[&CLUSTER_IMAGE], schemas: include_str!("../../manifests/definitions/images.yaml") }),
    (
        &[&UPGRADE_CONTROLLER],
        Definitions { kinds: &[&upgrade::PLAN], schemas: include_str!("../../manifests/definitions/upgrade.yaml") },
    ),
    (
        &[&HELM_CONTROLLER],
        Definitions {
            kinds: &[&helm::CHART_CONFIG, &helm::CHART],
            schemas: include_str!("../../manifests/definitions/helm.yaml"),
        },
    ),
    (
        &[&TRAEFIK, &GATEWAY_API],
        Definitions { kinds: &gateway::KINDS, schemas: include_str!("../../manifests/definitions/gateway-api.yaml") },
    ),
    (
        &[&TRAEFIK],
        Definitions {
            kinds: &ingress::traefik::KINDS,
            schemas: include_str!("../../manifests/definitions/traefik.yaml"),
        },
    ),
    (
        &[&LOCAL_STORAGE],
        Definitions {
            kinds: &[&VOLUME_BACKUP, &VOLUME_RESTORE, &VOLUME_MOVE, &REPLICATED_VOLUME],
            schemas: include_str!("../../manifests/definitions/volumes.yaml"),
        },
    ),
];

const PROXY_VARIABLES: [&str; 6] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];

pub struct PackagedControllers {
    components: Components,
    cluster_domain: String,
    shared: Current,
    load_balancer: LoadBalancer,
    helm: helm::JobSettings,
    upgrade_command: upgrade::UpgradeCommand,
    peer_client: PeerClient,
}

impl PackagedControllers {
    pub fn of(config: &ServerConfig, shared: Current, peer_client: PeerClient) -> Self {
        let (image, proxy_variables) = (config.helm_job_image.clone(), proxy_variables(config));
        // A cloud charges for each load balancer, and sends to node ports, which the ingress does not have.
        let has_other = !config.components.has(&SERVICELB) && !config.node.cloud.is_external;
        Self {
            load_balancer: if has_other { LoadBalancer::Other } else { LoadBalancer::BuiltIn },
            components: config.components.clone(),
            cluster_domain: config.network.cluster_domain.clone(),
            shared,
            helm: helm::JobSettings { image, api_port: config.port, proxy_variables },
            upgrade_command: config.node.upgrade_command.clone(),
            peer_client,
        }
    }

    pub fn start(&self, scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder) {
        let installer = client.acting_as(User::named("system:skiff:addons", &["system:masters"]));
        for (needed, definitions) in &DEFINITIONS {
            if needed.iter().all(|component| self.components.has(component)) {
                definitions.install(scope, cache.clone(), installer.clone());
            }
        }
        if self.components.has(&TRAEFIK) {
            self.start_ingress(scope, cache.clone(), client.clone(), recorder.clone());
        }
        if self.components.has(&UPGRADE_CONTROLLER) {
            let servers = server_liveness::follow(scope, cache.clone(), self.peer_client.clone());
            upgrade::start(scope, cache, client, recorder, self.upgrade_command.clone(), servers);
        }
        if self.components.has(&HELM_CONTROLLER) {
            let settings = Settings { helm: self.helm.clone(), ..Settings::default() };
            runtime::start(scope, cache, client, recorder, settings, &[&helm::CONTROLLER]);
        }
    }

    fn start_ingress(&self, scope: &Scope, cache: Arc<Cache>, client: Client, recorder: EventRecorder) {
        let domain = self.cluster_domain.clone();
        let load_balancer = self.load_balancer;
        let of_certificates = |shared: &Shared| shared.values.only(&[Area::Certificates]);
        restarting(scope, "ingress", self.shared.clone(), of_certificates, move |scope, shared| {
            let certificates = if shared.certificates.is_some() { Certificates::On } else { Certificates::Off };
            let neighbours = Neighbours { certificates, load_balancer };
            ingress::controller::start(scope, &cache, &client, &recorder, &domain, neighbours);
            if let Some(settings) = &shared.certificates {
                skiff_acme::start(scope, &cache, &client, &recorder, settings.clone());
            }
        });
    }
}

/// The proxy settings of this process, with an exception for the cluster's Services.
fn proxy_variables(config: &ServerConfig) -> Vec<(&'static str, String)> {
    let set = PROXY_VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var(name).ok()?)));
    let (exceptions, mut proxies): (Vec<_>, Vec<_>) = set.partition(|(name, _)| name.eq_ignore_ascii_case("no_proxy"));
    if !proxies.is_empty() {
        let mut direct: Vec<String> = exceptions.into_iter().map(|(_, value)| value).collect();
        direct.extend(config.network.service_cidrs.iter().map(ToString::to_string));
        direct.push(format!(".svc,.{}", config.network.cluster_domain));
        proxies.push(("NO_PROXY", direct.join(",")));
    }
    proxies
}
