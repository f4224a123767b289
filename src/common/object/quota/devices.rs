//! The quota usage of ResourceClaims: the most devices of each class that they can get.

use super::{Lookup, pods};
use crate::kind::{DEVICE_CLASS, POD};
use crate::quantity::Quantity;
use crate::sums::{Sum, add, raise};
use crate::tree::{Tree, TreePath};
use crate::view::{CLAIM_DEVICES_MAX, DEVICE_CLASS_PREFIX, ResourceClaim, extended_claim_name};
use crate::{Timestamp, View};

pub const CLAIMS: &str = ResourceClaim::RESOURCE;
const OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";

pub fn is_limited(name: &str) -> bool {
    name.ends_with(OF_CLASS) || name.strip_prefix("requests.").is_some_and(pods::is_extended)
}

/// Devices also count as the extended resources of their class, or a claim would get around a quota for those.
pub fn use_of(claim: &Tree, lookup: Lookup<'_>, now: Timestamp) -> Sum {
    let mut used = Sum::new();
    let mut extended = Sum::new();
    for (class, count) in devices_by_class(claim) {
        let object = lookup(&DEVICE_CLASS.key("", &class)).unwrap_or_default();
        let names = [format!("{DEVICE_CLASS_PREFIX}{class}"), object.text("spec.extendedResourceName").to_owned()];
        let names = names.into_iter().filter(|name| !name.is_empty());
        add(&mut extended, &names.map(|name| (format!("requests.{name}"), count)).collect());
        used.insert(format!("{class}{OF_CLASS}"), count);
    }

    let charged = pod_with_extended(claim, lookup).map(|pod| pods::use_of(&pod, now)).unwrap_or_default();
    for (name, count) in extended {
        let by_pod = charged.get(&name).map_or(Quantity::ZERO, |by_pod| count.min(*by_pod));
        used.insert(name, count - by_pod);
    }
    used
}

fn devices_by_class(claim: &Tree) -> Sum {
    let mut devices = Sum::new();
    for request in claim.items("spec.devices.requests") {
        // Only one alternative is allocated, but it may be any of them.
        let mut largest = Sum::new();
        for alternative in request.at("exactly").into_iter().chain(request.items("firstAvailable")) {
            let count = match alternative.text("allocationMode") {
                "All" => CLAIM_DEVICES_MAX as i64,
                _ => alternative.int("count").unwrap_or(1),
            };
            let class = alternative.text("deviceClassName").to_owned();
            raise(&mut largest, &Sum::from([(class, Quantity::from_int(count))]));
        }
        add(&mut devices, &largest);
    }
    devices
}

/// The pod for whose extended resources the claim was made. Anybody can name an owner, so the pod must name the claim.
fn pod_with_extended(claim: &Tree, lookup: Lookup<'_>) -> Option<Tree> {
    let owner = claim.items("metadata.ownerReferences").iter().find(|owner| owner.text("kind") == "Pod")?;
    let pod = lookup(&POD.key(claim.text("metadata.namespace"), owner.text("name")))?;
    let name = match pod.text("status.extendedResourceClaimStatus.resourceClaimName") {
        "" => extended_claim_name(pod.text("metadata.name"), pod.text("metadata.uid")),
        name => name.to_owned(),
    };
    (name == claim.text("metadata.name")).then_some(pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    #[test]
    fn a_claim_counts_with_its_largest_alternative_of_each_class() {
        let of = |class: &str, count: i64| json!({"deviceClassName": class, "count": count});
        let all = json!({"deviceClassName": "nic", "allocationMode": "All"});
        let requests = json!([{"exactly": of("gpu", 1)}, {"firstAvailable": [of("gpu", 4), of("gpu", 2), all]}]);

        let used = use_of(&json!({"spec": {"devices": {"requests": requests}}}), &|_| None, Timestamp::UNIX_EPOCH);
        let used: Vec<String> = used.iter().map(|(name, count)| format!("{name}={count}")).collect();
        let by_class = [format!("gpu{OF_CLASS}=5"), format!("nic{OF_CLASS}=32")];
        let extended =
            [format!("requests.{DEVICE_CLASS_PREFIX}gpu=5"), format!("requests.{DEVICE_CLASS_PREFIX}nic=32")];
        assert_eq!(used, [by_class, extended].concat());
    }

    #[test]
    fn devices_count_once_as_their_extended_resource() {
        let container = json!({"resources": {"requests": {"a.io/gpu": "2"}}});
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": [container]}});
        let class = json!({"spec": {"extendedResourceName": "a.io/gpu"}});
        let lookup = |key: &crate::Key| Some(if key.resource() == "pods" { pod.clone() } else { class.clone() });
        let charged = |name: &str| {
            let metadata = json!({"name": name, "namespace": "n", "ownerReferences": [{"kind": "Pod", "name": "p"}]});
            let requests = json!([{"exactly": {"deviceClassName": "gpu", "count": 3}}]);
            let claim = json!({"metadata": metadata, "spec": {"devices": {"requests": requests}}});
            use_of(&claim, &lookup, Timestamp::UNIX_EPOCH)["requests.a.io/gpu"].to_string()
        };

        assert_eq!(charged(&extended_claim_name("p", "u")), "1");
        assert_eq!(charged("pretends"), "3");
    }
}
