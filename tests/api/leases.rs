//! A leader election against a server process that is killed.

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, DeleteParams, PostParams};
use kube::{Error, ResourceExt};
use serde_json::json;

use crate::server::Server;

/// The record that `holder` writes over `old` at this second. It has long run out by any server's wall clock.
fn record(old: &Lease, holder: &str, second: u32) -> Lease {
    let time = format!("2020-01-01T00:00:{second:02}.000000Z");
    let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": 60, "renewTime": time});
    Lease { metadata: old.metadata.clone(), spec: Some(serde_json::from_value(spec).unwrap()) }
}

async fn write(leases: &Api<Lease>, old: &Lease, holder: &str, second: u32) -> Result<Lease, Error> {
    leases.replace("election", &PostParams::default(), &record(old, holder, second)).await
}

fn revision(lease: &Lease) -> u64 {
    lease.resource_version().unwrap().parse().unwrap()
}

fn is_conflict<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Api(status)) if status.code == 409)
}

#[tokio::test]
async fn a_lease_stays_with_its_holder_after_a_kill() {
    let mut server = Server::start().await;
    let leases: Api<Lease> = Api::namespaced(server.admin().await, "default");
    let named: Lease = serde_json::from_value(json!({"metadata": {"name": "election"}})).unwrap();
    let mut last = leases.create(&PostParams::default(), &record(&named, "a", 0)).await.unwrap();
    for second in 1..20 {
        last = write(&leases, &last, "a", second).await.unwrap();
    }

    server.kill();
    server.launch().await;
    let leases: Api<Lease> = Api::namespaced(server.admin().await, "default");
    let found = leases.get("election").await.unwrap();
    assert!(is_conflict(write(&leases, &found, "b", 30).await));
    assert!(is_conflict(leases.delete("election", &DeleteParams::default()).await));

    // Another write of the server may have taken the last renewal to the disk. If not, its version is refused, and
    // caches that hold it get a newer one.
    if revision(&found) < revision(&last) {
        assert!(is_conflict(write(&leases, &last, "a", 30).await));
        assert!(revision(&leases.get("election").await.unwrap()) > revision(&last));
    }

    let found = leases.get("election").await.unwrap();
    let renewed = write(&leases, &found, "a", 31).await.unwrap();
    assert!(revision(&renewed) > revision(&last));
    write(&leases, &renewed, "", 32).await.expect("a holder that has renewed can release");
}
