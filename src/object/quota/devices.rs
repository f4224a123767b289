//! The quota usage of ResourceClaims: the most devices of each class that they can get.

use crate::View;
use crate::quantity::Quantity;
use crate::sums::{Sum, add};
use crate::tree::{Tree, TreePath};
use crate::view::{CLAIM_DEVICES_MAX, ResourceClaim};

pub const CLAIMS: &str = ResourceClaim::RESOURCE;
const OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";

pub fn is_limited(name: &str) -> bool {
    name.ends_with(OF_CLASS)
}

pub fn use_of(claim: &Tree) -> Sum {
    let mut used = Sum::new();
    for request in claim.items("spec.devices.requests") {
        // Only one alternative is allocated, but it may be any of them.
        let mut largest = Sum::new();
        for alternative in request.at("exactly").into_iter().chain(request.items("firstAvailable")) {
            let count = match alternative.text("allocationMode") {
                "All" => CLAIM_DEVICES_MAX as i64,
                _ => alternative.int("count").unwrap_or(1),
            };
            let name = format!("{}{OF_CLASS}", alternative.text("deviceClassName"));
            let known = largest.entry(name).or_insert(Quantity::ZERO);
            *known = Quantity::from_int(count).max(*known);
        }
        add(&mut used, &largest);
    }
    used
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

        let used = use_of(&json!({"spec": {"devices": {"requests": requests}}}));
        let used: Vec<String> = used.iter().map(|(name, count)| format!("{name}={count}")).collect();
        assert_eq!(used, [format!("gpu{OF_CLASS}=5"), format!("nic{OF_CLASS}=32")]);
    }
}
