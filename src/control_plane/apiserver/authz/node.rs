//! The Node authorizer: allows what a kubelet needs, and limits sensitive objects to those that the node's pods
//! reference.
//!
//! The ClusterRole `system:node` decides all other requests.

use super::ResourceRef;

#[derive(Debug, PartialEq, Eq)]
pub enum NodeDecision {
    Allowed,
    /// With upstream's reason.
    Refused(String),
    /// The cluster role decides.
    AsRole,
}

/// Whether the requested object is related to the node.
pub type IsRelated<'r> = &'r dyn Fn() -> bool;

/// Authorizes one request of `node`.
pub fn decide(node: &str, verb: &str, at: &ResourceRef<'_>, is_related: IsRelated<'_>) -> NodeDecision {
    let refuse = |why: &str| NodeDecision::Refused(why.to_owned());
    let reads = matches!(verb, "get" | "list" | "watch");
    match (at.group, at.resource) {
        ("", "secrets" | "configmaps") => match at {
            _ if !reads => refuse("can only read resources of this type"),
            _ if !at.subresource.is_empty() => refuse("cannot read subresource"),
            _ if at.namespace.is_empty() => refuse("can only read namespaced object of this type"),
            _ => related(node, at, is_related),
        },
        ("", "persistentvolumeclaims") if at.subresource == "status" => match verb {
            "update" | "patch" => related(node, at, is_related),
            _ => refuse("can only get/update/patch this type"),
        },
        ("", "persistentvolumeclaims" | "persistentvolumes")
        | ("resource.k8s.io", "resourceclaims")
        | ("storage.k8s.io", "volumeattachments") => get(node, verb, at, is_related),
        ("", "serviceaccounts") => match (verb, at.subresource) {
            ("get", "") => related(node, at, is_related),
            ("create", "token") if !at.name.is_empty() => related(node, at, is_related),
            ("create", _) if !at.name.is_empty() => refuse("can only create token subresource of serviceaccount"),
            _ => refuse("can only create tokens for individual service accounts"),
        },
        ("coordination.k8s.io", "leases") => match verb {
            "get" | "create" | "update" | "patch" | "delete" if at.namespace != "kube-node-lease" => {
                refuse("can only access leases in the \"kube-node-lease\" system namespace")
            }
            "create" => NodeDecision::Allowed,
            "get" | "update" | "patch" | "delete" if at.name == node => NodeDecision::Allowed,
            "get" | "update" | "patch" | "delete" => {
                refuse("can only access node lease with the same name as the requesting node")
            }
            _ => refuse("can only get, create, update, patch, or delete a node lease"),
        },
        ("storage.k8s.io", "csinodes") => match verb {
            _ if !at.subresource.is_empty() => refuse("cannot authorize CSINode subresources"),
            "create" => NodeDecision::Allowed,
            "get" | "update" | "patch" | "delete" if at.name == node => NodeDecision::Allowed,
            "get" | "update" | "patch" | "delete" => {
                refuse("can only access CSINode with the same name as the requesting node")
            }
            _ => refuse("can only get, create, update, patch, or delete a CSINode"),
        },
        ("resource.k8s.io", "resourceslices") => match verb {
            _ if !at.subresource.is_empty() => refuse("cannot authorize ResourceSlice subresources"),
            "create" => NodeDecision::Allowed,
            "get" | "update" | "patch" | "delete" => related(node, at, is_related),
            "watch" | "list" | "deletecollection" if at.selects("spec.nodeName", node) => NodeDecision::Allowed,
            "watch" | "list" | "deletecollection" => {
                refuse("can only list/watch/deletecollection resourceslices with nodeName field selector")
            }
            _ => refuse(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, delete, deletecollection",
            ),
        },
        ("", "nodes") => match (at.subresource, verb) {
            ("", "create" | "update" | "patch") | ("status", "update" | "patch") => NodeDecision::Allowed,
            ("", "get" | "list" | "watch") if at.name == node => NodeDecision::Allowed,
            ("", "get" | "list" | "watch") if at.name.is_empty() => {
                NodeDecision::Refused(format!("node '{node}' cannot read all nodes, only its own Node object"))
            }
            ("", "get" | "list" | "watch") => {
                NodeDecision::Refused(format!("node '{node}' cannot read '{}', only its own Node object", at.name))
            }
            _ => NodeDecision::Refused(String::new()),
        },
        ("", "pods") => match (at.subresource, verb) {
            ("", "get") => get(node, verb, at, is_related),
            ("", "list" | "watch") if at.selects("spec.nodeName", node) => NodeDecision::Allowed,
            ("", "list" | "watch") if !at.name.is_empty() => related(node, at, is_related),
            ("", "list" | "watch") => refuse("can only list/watch pods with spec.nodeName field selector"),
            // NodeRestriction limits these to the node's own pods.
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                NodeDecision::Allowed
            }
            _ => refuse(""),
        },
        ("volume.skiff.io", "replicatedvolumes") => match (verb, at.subresource) {
            // NodeRestriction limits the update to what a node reports and decides.
            ("get" | "list" | "watch", "") | ("update", "status") => related(node, at, is_related),
            _ => refuse("can only read a ReplicatedVolume and update its status"),
        },
        // Their feature gate is off, as it is by default upstream.
        ("certificates.k8s.io", "podcertificaterequests") => refuse(""),
        _ => NodeDecision::AsRole,
    }
}

fn get(node: &str, verb: &str, at: &ResourceRef<'_>, is_related: IsRelated<'_>) -> NodeDecision {
    match (verb, at.subresource) {
        ("get", "") => related(node, at, is_related),
        ("get", _) => NodeDecision::Refused("cannot get subresource".into()),
        _ => NodeDecision::Refused("can only get individual resources of this type".into()),
    }
}

fn related(node: &str, at: &ResourceRef<'_>, is_related: IsRelated<'_>) -> NodeDecision {
    if at.name.is_empty() {
        return NodeDecision::Refused("No Object name found".into());
    }
    match is_related() {
        true => NodeDecision::Allowed,
        false => NodeDecision::Refused(format!("no relationship found between node '{node}' and this object")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests of the node `n1` as `VERBS GROUP:RESOURCE/SUBRESOURCE NAMESPACE/NAME?FIELDS`, and who may make them:
    /// any node, only one that is related to the object, none, or those that the role allows.
    const RULES: &str = "
        get,list,watch              :secrets ns/s                                          related
        list,watch                  :secrets ns/                                           none
        get,list,watch              :secrets /s                                            none
        get                         :secrets/status ns/s                                   none
        create,update,patch,delete  :secrets ns/s                                          none
        get,list,watch              :configmaps ns/c                                       related
        list,watch                  :configmaps ns/                                        none
        create,update,patch,delete  :configmaps ns/c                                       none
        get                         :persistentvolumeclaims ns/c                           related
        list,watch,update,delete    :persistentvolumeclaims ns/c                           none
        update,patch                :persistentvolumeclaims/status ns/c                    related
        get                         :persistentvolumeclaims/status ns/c                    none
        get                         :persistentvolumes /v                                  related
        list,watch,update,delete    :persistentvolumes /v                                  none
        get,update                  :persistentvolumes/status /v                           none
        get                         resource.k8s.io:resourceclaims ns/c                    related
        list,watch,update,delete    resource.k8s.io:resourceclaims ns/c                    none
        get                         storage.k8s.io:volumeattachments /a                    related
        list,watch,update,delete    storage.k8s.io:volumeattachments /a                    none
        get                         :serviceaccounts ns/a                                  related
        list,watch,create,delete    :serviceaccounts ns/a                                  none
        create                      :serviceaccounts/token ns/a                            related
        create                      :serviceaccounts/token ns/                             none
        get                         :serviceaccounts/token ns/a                            none
        create                      coordination.k8s.io:leases kube-node-lease/            any
        get,update,patch,delete     coordination.k8s.io:leases kube-node-lease/n1          any
        get,update,patch,delete     coordination.k8s.io:leases kube-node-lease/n2          none
        list,watch,deletecollection coordination.k8s.io:leases kube-node-lease/n1          none
        get,create,update           coordination.k8s.io:leases kube-system/n1              none
        create                      storage.k8s.io:csinodes /                              any
        get,update,patch,delete     storage.k8s.io:csinodes /n1                            any
        get,update,patch,delete     storage.k8s.io:csinodes /n2                            none
        list,watch,deletecollection storage.k8s.io:csinodes /n1                            none
        get,update                  storage.k8s.io:csinodes/status /n1                     none
        create                      resource.k8s.io:resourceslices /                       any
        get,update,patch,delete     resource.k8s.io:resourceslices /s                      related
        list,watch,deletecollection resource.k8s.io:resourceslices /?spec.nodeName=n1      any
        list,watch,deletecollection resource.k8s.io:resourceslices /?spec.nodeName=n2      none
        list,watch,deletecollection resource.k8s.io:resourceslices /                       none
        get,update                  resource.k8s.io:resourceslices/status /s               none
        create,update,patch         :nodes /n1                                             any
        get,list,watch              :nodes /n1                                             any
        get,list,watch              :nodes /n2                                             none
        list,watch,deletecollection :nodes /                                               none
        delete                      :nodes /n1                                             none
        update,patch                :nodes/status /n1                                      any
        get,create                  :nodes/proxy /n1                                       none
        get,list,watch              :pods ns/p                                             related
        list,watch                  :pods /?spec.nodeName=n1                               any
        list,watch                  :pods /?status.phase=Running,spec.nodeName==n1         any
        list,watch                  :pods /?spec.nodeName=n2                               none
        list,watch                  :pods /?spec.nodeName!=n1                              none
        list,watch,deletecollection :pods ns/                                              none
        create,delete               :pods ns/p                                             any
        update,patch                :pods ns/p                                             none
        update,patch                :pods/status ns/p                                      any
        create                      :pods/eviction ns/p                                    any
        get,create                  :pods/exec ns/p                                        none
        get                         :pods/log ns/p                                         none
        create                      :pods/binding ns/p                                     none
        update,patch                :pods/ephemeralcontainers ns/p                         none
        get,list,watch,create       certificates.k8s.io:podcertificaterequests ns/r        none
        get,list,watch,create       :services ns/s                                         role
    ";

    fn who_may(verb: &str, resource: &str, object: &str) -> &'static str {
        let (group, resource) = resource.split_once(':').unwrap();
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let (object, fields) = object.split_once('?').unwrap_or((object, ""));
        let (namespace, name) = object.split_once('/').unwrap();
        let at = ResourceRef { group, resource, subresource, namespace, name, fields, ..ResourceRef::default() };

        match (decide("n1", verb, &at, &|| true), decide("n1", verb, &at, &|| false)) {
            (_, NodeDecision::Allowed) => "any",
            (NodeDecision::Allowed, _) => "related",
            (NodeDecision::Refused(_), _) => "none",
            (NodeDecision::AsRole, _) => "role",
        }
    }

    #[test]
    fn every_rule_decides_as_upstream() {
        for rule in RULES.trim().lines() {
            let [verbs, resource, object, expected] = rule.split_whitespace().collect::<Vec<_>>()[..] else {
                panic!("{rule}")
            };
            for verb in verbs.split(',') {
                assert_eq!(who_may(verb, resource, object), expected, "{verb} {resource} {object}");
            }
        }
    }
}
