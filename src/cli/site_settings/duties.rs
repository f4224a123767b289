//! Finds out whether this server could do what the settings ask of a leader, so that it says so before it leads.

use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, access};
use tokio::time::{sleep, timeout};

use super::{SettingsServer, restarting};
use skiff_acme::DnsProvider;
use skiff_backup::repositories::{Part, Repositories};
use skiff_backup::s3::{S3, S3Config, S3Error};
use skiff_base::backoff::Backoff;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_config::shared::Shared;
use skiff_store::Store;

/// Servers notice within this time that a share has gone or come.
const INTERVAL: Duration = Duration::from_secs(15);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), INTERVAL);
const BUCKET_RETRY: Duration = Duration::from_secs(60);

static UNFIT: Fault = Fault::error(
    "ServerUnfit",
    "this server cannot do what the settings of the cluster ask for",
    "Correct this server, or the setting with `skiff config set`.",
);

static NO_DESTINATION: Fault = Fault::error(
    "BackupDestinationUnusable",
    "this server cannot write to the destination, so backups stop while it leads",
    "Mount the share at the same path on every server, or let this server reach the bucket.",
)
.after_secs(10);

/// Reports the settings that this server's own settings or programs stand against.
pub fn watch_settings(scope: &Scope, settings: &SettingsServer) {
    let fitness = settings.fitness.clone();
    let all = |shared: &Shared| shared.values.clone();
    restarting(scope, "duties", settings.current(), all, move |scope, shared| {
        UNFIT.set("", fitness.obstacles(shared).first().map(String::as_str));
        UNFIT.clear("ACME");
        if !shared.values.get("acme-dns-hook").is_empty() {
            scope.supervise_with("hook of DNS-01", shared.clone(), |shared| Box::pin(watch_hook(shared)));
        }
    });
}

/// Reports a directory or a bucket that this server cannot use, until `scope` stops.
pub fn watch_destination(
    scope: &Scope,
    shared: &Shared,
    repositories: Option<Arc<Repositories>>,
    store: &Store,
    clock: ClockRef,
) {
    NO_DESTINATION.set_parts(&[]);
    if let Some(repositories) = repositories.filter(|repositories| repositories.has_directory()) {
        scope.supervise_with("directory of backups", (repositories, store.clone()), |(repositories, store)| {
            Box::pin(watch_directory(repositories, store))
        });
    }
    if let Some(bucket) = shared.backup.s3.clone() {
        scope.supervise_with("bucket of backups", (bucket, store.clone(), clock), |(bucket, store, clock)| {
            Box::pin(try_bucket(bucket, store, clock))
        });
    }
}

/// Says why the program of `--acme-dns-hook` cannot run here.
pub(crate) fn of_hook(shared: &Shared) -> Option<String> {
    let Some(DnsProvider::Hook(program)) = &shared.certificates.as_ref()?.acme.as_ref()?.dns else { return None };
    let error = access(program, Access::EXEC_OK).err()?;
    Some(format!("--acme-dns-hook {} cannot run: {error}", program.display()))
}

pub(crate) async fn list(bucket: &S3Config, clock: ClockRef) -> Result<(), S3Error> {
    S3::new(bucket.clone(), clock)?.list().await.map(drop)
}

async fn watch_hook(shared: &Arc<Shared>) {
    loop {
        let shared = shared.clone();
        UNFIT.set("ACME", Scope::blocking(move || of_hook(&shared)).await.as_deref());
        sleep(INTERVAL).await;
    }
}

async fn watch_directory(repositories: &Repositories, store: &Store) {
    let mut members = store.members();
    let mut failures = 0;
    loop {
        let part = match (store.is_alone(), store.leads()) {
            (true, _) => Part::OnlyServer,
            (false, true) => Part::Leader,
            (false, false) => Part::Follower,
        };
        let mut probing = std::pin::pin!(repositories.probe(part));
        let probed = match timeout(INTERVAL, &mut probing).await {
            Ok(probed) => probed,
            // Another probe would take another thread to the dead share.
            Err(_) => {
                NO_DESTINATION.raise("", "the directory does not answer");
                probing.await
            }
        };

        let failure = probed.err().map(|error| ErrorChain(&error).to_string());
        NO_DESTINATION.set("", failure.as_deref());
        failures = if failure.is_some() { failures + 1 } else { 0 };
        tokio::select! {
            () = sleep(if failures == 0 { INTERVAL } else { RETRY.delay(failures) }) => (),
            Ok(()) = members.changed() => (),
        }
    }
}

/// Each request may cost money, so one success is enough. From then on, the server's own snapshots try the bucket.
async fn try_bucket(bucket: &S3Config, store: &Store, clock: &ClockRef) {
    // The failures of a single server's backups say all there is to say.
    if store.members().wait_for(|members| members.voters.len() > 1).await.is_err() {
        return;
    }
    while let Err(error) = list(bucket, clock.clone()).await {
        tracing::warn!(%error, "this server cannot use the bucket");
        NO_DESTINATION.raise("bucket", "see the server's log");
        sleep(BUCKET_RETRY).await;
    }
    NO_DESTINATION.clear("bucket");
}
