//! Validation of the users and devices in the statuses of containers.
//!
//! Only values that change are validated, so that a stored one blocks no other update of the status.

use std::collections::BTreeSet;

use crate::check::{Field, at};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

const DEVICES: &str = "allocatedResourcesStatus";
const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

/// Validates the containers in a pod's `status` against its `spec`. `old` is the stored status.
pub fn check(status: &Field, spec: &Tree, old: &Tree, errors: &mut FieldErrors) {
    for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        for container in changed(status, old, list, "user") {
            check_user(&container.child("user.linux"), spec, errors);
        }
    }

    for (list, specs) in [("containerStatuses", "containers"), ("initContainerStatuses", "initContainers")] {
        for container in changed(status, old, list, DEVICES) {
            let own = spec.items(specs).iter().find(|own| own.text("name") == container.text("name"));
            for resource in container.child(DEVICES).items() {
                if let Some(own) = own {
                    check_resource_name(&resource.child("name"), own, errors);
                }
                check_health(&resource.child("resources"), errors);
            }
        }
    }
    for container in changed(status, old, "ephemeralContainerStatuses", DEVICES) {
        container.child(DEVICES).forbidden(errors, "must not be specified in container status");
    }
}

/// The entries of `list` that have a new value in `field`.
fn changed<'t>(status: &Field<'t>, old: &Tree, list: &str, field: &str) -> Vec<Field<'t>> {
    let containers = status.child(list);
    let before = at(old, list);
    let is_changed = |place: usize, container: &Field| {
        let value = container.child(field);
        !value.is_empty() && before.get(place).and_then(|before| before.get(field)) != Some(value.value)
    };
    let changed = containers.items().enumerate().filter(|(place, container)| is_changed(*place, container));
    changed.map(|(_, container)| container).collect()
}

fn check_user(user: &Field, spec: &Tree, errors: &mut FieldErrors) {
    if spec.text("os.name") == "windows" {
        return user.absent(errors, "cannot be set for a windows pod");
    }
    // An image may name IDs that a pod's spec cannot. Refusing them would freeze the status of a pod that runs.
    for id in [user.child("uid"), user.child("gid")].into_iter().chain(user.child("supplementalGroups").items()) {
        id.number_format(errors, names::in_range(id.int().unwrap_or(0), 0, i64::from(u32::MAX)));
    }
}

fn check_resource_name(name: &Field, container: &Tree, errors: &mut FieldErrors) {
    const NO_CLAIM: &str = "must match one of the container's resource claims in a format \
                            'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty";
    match name.str().strip_prefix("claim:") {
        Some(named) => {
            let named = named.split_once('/').unwrap_or((named, ""));
            let claims = container.items("resources.claims");
            if !claims.iter().any(|claim| (claim.text("name"), claim.text("request")) == named) {
                name.invalid_text(errors, NO_CLAIM);
            }
        }
        None if at(container, "resources.requests").get(name.str()).is_none() => {
            name.invalid_text(errors, "must match one of the container's resource requests");
        }
        None => (),
    }
}

fn check_health(devices: &Field, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for device in devices.items() {
        device.child("health").among(errors, &["Healthy", "Unhealthy", "Unknown"]);
        let message = device.child("message");
        if message.exists() {
            message.nonempty(errors, "must be non-empty if specified");
            message.max_bytes(errors, HEALTH_MESSAGE_BYTES_MAX);
        }
        device.child("resourceID").unique(errors, &mut seen);
    }
}
