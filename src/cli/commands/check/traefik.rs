//! Names the routes of Traefik that the built-in ingress could serve, and leaves unserved until somebody agrees.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;

use super::Finding;
use super::policies::{ANSWER_LIMIT, kubeconfig_of};
use skiff_admin as admin;
use skiff_client::{Client, Snapshot};
use skiff_config::ServerConfig;
use skiff_config::components::TRAEFIK;
use skiff_ingress::traefik::{INSTALLATION_KINDS, held_routes, route_kinds};
use skiff_object::kind::INGRESS_CLASS;
use skiff_object::{Kind, ObjectRef, Options, Reason, Timestamp, User};

const ROUTES_NAMED_MAX: usize = 500;

pub async fn check(config: &ServerConfig) -> Option<Finding> {
    let kubeconfig = kubeconfig_of(config).filter(|_| config.components.has(&TRAEFIK))?;
    let reading = tokio::time::timeout(ANSWER_LIMIT, read(&kubeconfig));
    let cluster = match reading.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(cluster) => cluster,
        Err(error) => return Some(Finding::Warning(format!("cannot ask the server for Traefik's routes: {error:#}"))),
    };

    let (routes, why) = held_routes(&cluster)?;
    let named: String =
        routes.iter().take(ROUTES_NAMED_MAX).map(|route| format!("\n  {}", route.escape_debug())).collect();
    let more = if routes.len() > ROUTES_NAMED_MAX { "\n  and more" } else { "" };
    Some(Finding::Warning(format!("{why}\nThat would publish:{named}{more}")))
}

/// Reads the workloads only in a cluster that has routes.
async fn read(kubeconfig: &Path) -> Result<Snapshot> {
    let client = Client::new(Arc::new(admin::connect(kubeconfig).await?), User::named(admin::USER, &[]), "skiff-check");
    let mut objects = list(&client, route_kinds().collect()).await?;
    if !objects.is_empty() {
        objects.extend(list(&client, [&INSTALLATION_KINDS[..], &[&INGRESS_CLASS]].concat()).await?);
    }
    Ok(Snapshot::of(objects, Timestamp::UNIX_EPOCH))
}

async fn list(client: &Client, kinds: Vec<&Kind>) -> Result<Vec<ObjectRef>> {
    let mut objects = Vec::new();
    for kind in kinds {
        match client.list(kind, "", Options::default()).await {
            Ok(list) => objects.extend(list.items),
            // For a group that it lacks, a server answers in plain text, which has no reason.
            Err(status) if status.code() == Reason::NotFound.code() => (),
            Err(status) => return Err(status.into()),
        }
    }
    Ok(objects)
}
