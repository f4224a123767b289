//! Resources of networking.k8s.io.

pub mod ingress;
pub mod ingress_class;
pub mod ip_address;
pub mod network_policy;
pub mod service_cidr;

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::names;

/// A reference to an object of any kind, by API group, kind and name.
fn check_local_reference(reference: &Field, errors: &mut FieldErrors) {
    reference.child("apiGroup").optional_format(errors, names::is_dns1123_subdomain);
    for field in ["kind", "name"] {
        let place = reference.child(field);
        if place.is_empty() {
            place.required(errors, "");
        } else {
            place.format(errors, names::path_segment(place.str(), false));
        }
    }
}
