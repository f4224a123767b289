//! Services of the type ExternalName whose target cannot resolve.

use std::net::IpAddr;

use crate::addresses;
use crate::problem::Problem;
use crate::reader::{Lookup, Reader, mentions};
use skiff_object::ObjectRef;
use skiff_object::kind::{INGRESS, SERVICE};
use skiff_object::view::gateway::HTTP_ROUTE;
use skiff_object::view::ingress;

/// Resolvers take its `target` as it is, without their search list.
pub fn problem(reader: &Reader<'_>, alias: &ObjectRef, target: &str) -> Option<Problem> {
    let target = target.trim_end_matches('.');
    if target.parse::<IpAddr>().is_ok() {
        return of_address(reader, alias, target);
    }
    let address = addresses::parse(target).filter(|address| address.is_qualified)?;
    let (name, namespace) = (address.name, address.namespace?);
    if target.ends_with(".svc") {
        let message = format!("its `externalName` {target} is not a whole name, so it does not resolve");
        return Some(Problem::new(
            "ServiceMissing",
            alias,
            &message,
            "Add the cluster's domain, by default `cluster.local`.",
        ));
    }
    let mut names = [name].into_iter().chain(ingress::stand_in_for(namespace, name));
    let is_missing = names.all(|name| matches!(reader.find_anywhere(&SERVICE, namespace, name), Lookup::Missing));
    is_missing.then(|| addresses::of_missing(reader, alias, &address, namespace))?
}

/// DNS passes it on as a name. Only the ingress takes it for an address.
fn of_address(reader: &Reader<'_>, alias: &ObjectRef, target: &str) -> Option<Problem> {
    let name = format!(r#""name":"{}""#, alias.key().name());
    for kind in [&INGRESS, &HTTP_ROUTE] {
        let routes = reader.list(kind, alias.key().namespace())?;
        if routes.iter().any(|route| reader.may_scan(route) && mentions(route, &name)) {
            return None;
        }
    }
    let message = format!("its `externalName` {target} is an address, not a name, so pods cannot resolve it");
    let remedy = "Make it a Service without a selector, and put the address into an EndpointSlice.";
    Some(Problem::new("NoEndpoints", alias, &message, remedy))
}
