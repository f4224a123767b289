//! Names the HelmCharts that can be neither upgraded nor uninstalled, because their namespaces have tenants.

use anyhow::Result;

use super::Finding;
use super::running::{ask, kubeconfig_of, list};
use skiff_client::{Client, Snapshot};
use skiff_config::ServerConfig;
use skiff_config::components::HELM_CONTROLLER;
use skiff_controllers::helm::{CHART, tenants};
use skiff_object::Timestamp;
use skiff_object::kind::{CLUSTER_ROLE, ROLE, ROLE_BINDING};

pub async fn check(config: &ServerConfig) -> Vec<Finding> {
    let kubeconfig = kubeconfig_of(config).filter(|_| config.components.has(&HELM_CONTROLLER));
    let Some(kubeconfig) = kubeconfig else { return Vec::new() };
    match ask(&kubeconfig, read).await {
        Ok(cluster) => {
            let warning = |(chart, why)| Finding::Warning(format!("the HelmChart {chart} runs no Job, since {why}"));
            tenants::objections(&cluster).into_iter().map(warning).collect()
        }
        Err(error) => vec![Finding::Warning(format!("cannot ask the server for HelmCharts: {error:#}"))],
    }
}

async fn read(client: &Client) -> Result<Snapshot> {
    let mut objects = list(client, vec![&CHART], "").await?;
    if !objects.is_empty() {
        objects.extend(list(client, vec![&ROLE_BINDING, &ROLE, &CLUSTER_ROLE], "").await?);
    }
    Ok(Snapshot::of(objects, Timestamp::UNIX_EPOCH))
}
