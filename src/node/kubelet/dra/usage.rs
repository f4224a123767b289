//! Which container gets which devices of its pod's claims.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::drivers::Drivers;
use super::proto::Device;
use super::records::Record;
use skiff_object::tree::json;
use skiff_object::view::ClaimName;
use skiff_object::{Tree, TreePath};
use skiff_pod::spec::NodePod;

/// A device of a claim, as one container has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimedDevice {
    /// `claim:ENTRY`, `claim:ENTRY/REQUEST`, or an extended resource.
    pub resource: String,
    pub claim: String,
    pub driver: String,
    pub device: Device,
}

/// The claims of the pod, including the one for its extended resources.
pub fn claim_names(pod: &NodePod) -> Vec<ClaimName<'_>> {
    let extended =
        pod.status.at("extendedResourceClaimStatus").map(|it| ClaimName::Generated(it.text("resourceClaimName")));
    pod.spec.resource_claims.iter().map(|entry| claim_name(pod, &entry.name)).chain(extended).collect()
}

fn claim_name<'a>(pod: &'a NodePod, entry: &str) -> ClaimName<'a> {
    let given =
        pod.spec.resource_claims.iter().find(|it| it.name == entry).and_then(|it| it.resource_claim_name.as_deref());
    let status = pod.status.items("resourceClaimStatuses").iter().find(|status| status.text("name") == entry);
    match (given, status.map(|status| status.text("resourceClaimName"))) {
        (Some(name), _) => ClaimName::Given(name),
        (None, None) => ClaimName::NotGeneratedYet,
        (None, Some("")) => ClaimName::NotNeeded,
        (None, Some(name)) => ClaimName::Generated(name),
    }
}

fn mappings(pod: &NodePod) -> &[Tree] {
    pod.status.items("extendedResourceClaimStatus.requestMappings")
}

/// Whether the pod gets the extended resource through a claim, and not from a device plugin.
pub fn is_claimed(pod: &NodePod, resource: &str) -> bool {
    mappings(pod).iter().any(|mapping| mapping.text("resourceName") == resource)
}

pub fn of_container(pod: &NodePod, container: &str, records: &[Record]) -> Vec<ClaimedDevice> {
    let mut claimed = Vec::new();
    let mut add = |resource: &str, claim: &str, request: &str| {
        // Drivers may name a subrequest, containers only its parent.
        let is_meant = |name: &String| name.split('/').next() == Some(request);
        let by_driver = records.iter().filter(|record| record.claim.name == claim).flat_map(|record| &record.devices);
        for (driver, devices) in by_driver {
            for device in devices
                .iter()
                .filter(|it| request.is_empty() || it.requests.is_empty() || it.requests.iter().any(is_meant))
            {
                claimed.push(ClaimedDevice {
                    resource: resource.into(),
                    claim: claim.into(),
                    driver: driver.clone(),
                    device: device.clone(),
                });
            }
        }
    };

    for used in pod.container(container).into_iter().flat_map(|(_, container)| &container.resources.claims) {
        if let Some(claim) = claim_name(pod, &used.name).get() {
            add(format!("claim:{}/{}", used.name, used.request).trim_end_matches('/'), claim, &used.request);
        }
    }
    for mapping in mappings(pod).iter().filter(|mapping| mapping.text("containerName") == container) {
        let claim = pod.status.text("extendedResourceClaimStatus.resourceClaimName");
        add(mapping.text("resourceName"), claim, mapping.text("requestName"));
    }
    claimed
}

/// Entries of a container's `allocatedResourcesStatus`.
pub fn health(drivers: &Drivers, claimed: &[ClaimedDevice]) -> Vec<Tree> {
    let mut by_resource: BTreeMap<&str, BTreeMap<String, Tree>> = BTreeMap::new();
    for ClaimedDevice { resource, driver, device, .. } in claimed {
        let id = device.cdi_ids.first().cloned().unwrap_or_else(|| format!("{driver}/{}/{}", device.pool, device.name));
        let health = drivers.health(driver, &device.pool, &device.name);
        let word = health.is_healthy.map_or("Unknown", |is_healthy| if is_healthy { "Healthy" } else { "Unhealthy" });

        let mut entry = json!({"resourceID": id, "health": word});
        if !health.message.is_empty() {
            entry["message"] = health.message.into();
        }
        by_resource.entry(resource).or_default().insert(id, entry);
    }
    let entry = |(name, devices): (&str, BTreeMap<String, Tree>)| json!({"name": name, "resources": Vec::from_iter(devices.into_values())});
    by_resource.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dra::proto::ClaimId;

    #[test]
    fn a_container_gets_the_devices_of_the_requests_that_it_names() {
        let using =
            |name: &str, claims: serde_json::Value| serde_json::json!({"name": name, "resources": {"claims": claims}});
        let pod: NodePod = serde_json::from_value(serde_json::json!({
            "spec": {
                "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}],
                "containers": [
                    using("all", serde_json::json!([{"name": "gpu"}])),
                    using("one", serde_json::json!([{"name": "gpu", "request": "y"}])),
                    using("none", serde_json::json!([])),
                ],
            },
            "status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "made"}]},
        }))
        .unwrap();
        let device = |name: &str, request: &str| Device {
            name: name.into(),
            requests: vec![request.into()],
            ..Device::default()
        };
        let records = [Record {
            claim: ClaimId { name: "made".into(), ..ClaimId::default() },
            devices: [("d.io".to_owned(), vec![device("a", "x"), device("b", "y/large")])].into(),
            exclusive: Default::default(),
            prepared_in: None,
        }];

        let got = |container| -> Vec<String> {
            of_container(&pod, container, &records)
                .iter()
                .map(|it| format!("{} {}", it.resource, it.device.name))
                .collect()
        };
        assert_eq!(got("all"), ["claim:gpu a", "claim:gpu b"]);
        assert_eq!(got("one"), ["claim:gpu/y b"]);
        assert!(got("none").is_empty());
    }
}
