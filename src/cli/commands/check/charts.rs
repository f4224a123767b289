//! Names the HelmCharts that can be neither upgraded nor uninstalled, because their namespaces have tenants.

use std::path::Path;

use anyhow::Result;

use super::Finding;
use super::policies::{ANSWER_LIMIT, client, kubeconfig_of};
use super::traefik::list;
use skiff_client::Snapshot;
use skiff_config::ServerConfig;
use skiff_config::components::HELM_CONTROLLER;
use skiff_controllers::helm::{CHART, tenants};
use skiff_object::Timestamp;
use skiff_object::kind::{CLUSTER_ROLE, ROLE, ROLE_BINDING};

pub async fn check(config: &ServerConfig) -> Vec<Finding> {
    let kubeconfig = kubeconfig_of(config).filter(|_| config.components.has(&HELM_CONTROLLER));
    let Some(kubeconfig) = kubeconfig else { return Vec::new() };
    let reading = tokio::time::timeout(ANSWER_LIMIT, read(&kubeconfig));
    match reading.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(cluster) => {
            let warning = |(chart, why)| Finding::Warning(format!("the HelmChart {chart} runs no Job, since {why}"));
            tenants::objections(&cluster).into_iter().map(warning).collect()
        }
        Err(error) => vec![Finding::Warning(format!("cannot ask the server for HelmCharts: {error:#}"))],
    }
}

async fn read(kubeconfig: &Path) -> Result<Snapshot> {
    let client = client(kubeconfig).await?;
    let mut objects = list(&client, vec![&CHART], "").await?;
    if !objects.is_empty() {
        objects.extend(list(&client, vec![&ROLE_BINDING, &ROLE, &CLUSTER_ROLE], "").await?);
    }
    Ok(Snapshot::of(objects, Timestamp::UNIX_EPOCH))
}
