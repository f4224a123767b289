//! DenyServiceExternalIPs: rejects new `externalIPs`, with which a Service can intercept traffic to any address.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath};

const FIELD: &str = "spec.externalIPs";

pub struct DenyServiceExternalIps;

impl Plugin for DenyServiceExternalIps {
    fn validate(&self, on: &Attributes<'_>, service: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let is_new = |ip: &Tree| on.old.is_none_or(|old| !old.items(FIELD).contains(ip));
        match service.filter(|service| on.is("services") && service.items(FIELD).iter().any(is_new)) {
            Some(service) => Err(on.forbidden(service, "Use of external IPs is denied by admission control")),
            None => Ok(()),
        }
    }
}
