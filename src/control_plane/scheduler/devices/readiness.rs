//! Binding conditions: a driver may have to attach a device to the node before the pod is bound.

use std::time::Duration;

use crate::prebind::Progress;
use skiff_client::devices::Claim;
use skiff_object::Timestamp;
use skiff_object::view::{AllocatedDevice, condition};

/// From the allocation on.
const TIMEOUT: Duration = Duration::from_secs(600);

pub fn of(claim: &Claim, now: Timestamp) -> Progress {
    let name = claim.name();
    let Some(allocation) = &claim.status.allocation else {
        return Progress::Failed(format!("ResourceClaim {name:?} was deallocated"));
    };
    let true_condition = |device: &AllocatedDevice, kind: &str| {
        let mut statuses = claim.status.devices.iter();
        let status =
            statuses.find(|it| (&it.driver, &it.pool, &it.device) == (&device.driver, &device.pool, &device.device))?;
        condition(&status.conditions, kind).filter(|condition| condition.is_true())
    };

    let mut is_ready = true;
    for device in claim.devices() {
        if let Some(failure) = device.binding_failure_conditions.iter().find_map(|kind| true_condition(device, kind)) {
            let (reason, message) = (&failure.reason, &failure.message);
            return Progress::Failed(format!(
                "device binding failed: claim={name}, reason={reason}, message={message:?}"
            ));
        }
        is_ready &= device.binding_conditions.iter().all(|kind| true_condition(device, kind).is_some());
    }

    match allocation.allocation_timestamp {
        _ if is_ready => Progress::Bound,
        Some(since) if now >= since + TIMEOUT => Progress::Failed(format!("device binding timeout: claim={name}")),
        _ => Progress::Waiting,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use skiff_controllers::testing::snapshot;

    fn progress(true_conditions: &[&str], secs: i64) -> String {
        let conditions: Vec<_> = true_conditions.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        let status = json!([{"driver": "d.io", "pool": "p", "device": "a", "conditions": conditions}]);
        let device = json!({
            "driver": "d.io", "pool": "p", "device": "a",
            "bindingConditions": ["Attached", "Powered"], "bindingFailureConditions": ["Broken"],
        });
        let allocation = json!({"allocationTimestamp": "1970-01-01T00:00:00Z", "devices": {"results": [device]}});
        let snap = snapshot(&format!("resourceclaim c status.allocation={allocation} status.devices={status}"));

        match of(&snap.find("default", "c").unwrap(), Timestamp::from_secs(secs)) {
            Progress::Waiting => "waiting".into(),
            Progress::Bound => "ready".into(),
            Progress::Failed(why) => why,
        }
    }

    #[test]
    fn a_pod_waits_for_all_conditions_until_one_fails_or_the_time_is_over() {
        assert_eq!(progress(&["Attached"], 599), "waiting");
        assert_eq!(progress(&["Attached"], 600), "device binding timeout: claim=c");
        assert_eq!(progress(&["Attached", "Powered"], 600), "ready");
        assert!(progress(&["Attached", "Powered", "Broken"], 0).starts_with("device binding failed: claim=c"));
    }
}
