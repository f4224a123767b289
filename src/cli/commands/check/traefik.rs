//! Names the routes of Traefik that the built-in ingress leaves unserved until somebody agrees, and the values of its
//! chart that will restrict more after an upgrade.

use anyhow::Result;

use super::Finding;
use super::running::{ask, kubeconfig_of, list};
use skiff_client::{Client, Snapshot};
use skiff_config::ServerConfig;
use skiff_config::components::TRAEFIK;
use skiff_ingress::traefik::{
    CHART_CONFIG, CHART_NAMESPACE, CLASS, INSTALLATION_KINDS, Restrictions, held_routes, new_restrictions, route_kinds,
};
use skiff_object::kind::{INGRESS_CLASS, SECRET};
use skiff_object::{Timestamp, TreePath};

const ROUTES_NAMED_MAX: usize = 500;

pub async fn check(config: &ServerConfig) -> Vec<Finding> {
    let Some(kubeconfig) = kubeconfig_of(config).filter(|_| config.components.has(&TRAEFIK)) else { return Vec::new() };
    let cluster = match ask(&kubeconfig, read).await {
        Ok(cluster) => cluster,
        Err(error) => return vec![Finding::Warning(format!("cannot ask the server for Traefik's routes: {error:#}"))],
    };

    let Restrictions { unknown_value, followed } = new_restrictions(&cluster);
    let closing = unknown_value.map(|value| {
        Finding::Error(format!(
            "the value {} of the HelmChartConfig {CLASS} may keep clients out, and the built-in ingress cannot follow \
             it, so it would answer 503: remove the value, or run Traefik itself",
            value.escape_debug()
        ))
    });
    let changes =
        followed.into_iter().map(|change| Finding::Warning(format!("in the HelmChartConfig {CLASS}, {change}")));
    closing.into_iter().chain(changes).chain(held(&cluster)).collect()
}

fn held(cluster: &Snapshot) -> Option<Finding> {
    let (routes, why) = held_routes(cluster)?;
    let named: String =
        routes.iter().take(ROUTES_NAMED_MAX).map(|route| format!("\n  {}", route.escape_debug())).collect();
    let more = if routes.len() > ROUTES_NAMED_MAX { "\n  and more" } else { "" };
    Some(Finding::Warning(format!("{why}\nThat would publish:{named}{more}")))
}

/// Reads the workloads only in a cluster that has routes.
async fn read(client: &Client) -> Result<Snapshot> {
    let mut objects = list(client, route_kinds().collect(), "").await?;
    if !objects.is_empty() {
        objects.extend(list(client, INSTALLATION_KINDS.to_vec(), "").await?);
    }
    objects.extend(list(client, vec![&INGRESS_CLASS], "").await?);

    let configs = list(client, vec![&CHART_CONFIG], CHART_NAMESPACE).await?;
    if configs.iter().any(|config| !config.tree().items("spec.valuesSecrets").is_empty()) {
        objects.extend(list(client, vec![&SECRET], CHART_NAMESPACE).await?);
    }
    objects.extend(configs);
    Ok(Snapshot::of(objects, Timestamp::UNIX_EPOCH))
}
