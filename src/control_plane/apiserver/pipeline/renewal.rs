//! A shortcut for the only write of an idle cluster: a merge patch of `spec.renewTime` in a node's Lease.
//!
//! It replaces two times in the stored bytes, and stores exactly what the whole pipeline would. Whenever that is not
//! certain, the pipeline takes the request.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::resolved_request::ResolvedRequest;
use super::{Api, deposed, stored};
use skiff_object::kind::{LEASE, NODE_LEASE_NAMESPACE};
use skiff_object::{Answer, GroupResource, Key, Object, Reply, Status, Timestamp};
use skiff_store::{Command, KeyRange, Outcome, Payload, State};

/// Any object of these may have something to say about the patch.
const DYNAMIC_ADMISSION: [&str; 4] = [
    "mutatingadmissionpolicybindings",
    "mutatingwebhookconfigurations",
    "validatingadmissionpolicybindings",
    "validatingwebhookconfigurations",
];

#[derive(Deserialize)]
struct Lease<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    spec: Spec<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    deletion_timestamp: Option<IgnoredAny>,
    /// With several entries, a new time may change their order and their fields.
    #[serde(borrow)]
    managed_fields: [Entry<'a>; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry<'a> {
    manager: &'a str,
    operation: &'a str,
    api_version: &'a str,
    time: &'a str,
    subresource: Option<IgnoredAny>,
    #[serde(rename = "fieldsV1")]
    _fields: OwnsSpec,
}

#[derive(Deserialize)]
struct OwnsSpec {
    #[serde(rename = "f:spec")]
    _spec: OwnsRenewTime,
}

#[derive(Deserialize)]
struct OwnsRenewTime {
    #[serde(rename = "f:renewTime")]
    _renew_time: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'a> {
    renew_time: &'a str,
}

impl Api {
    /// Executes a merge patch if it is a plain renewal. `None` leaves it to the pipeline.
    pub(super) async fn renew_node_lease(
        &self,
        resolved: &ResolvedRequest,
        patch: &[u8],
    ) -> Result<Option<Answer>, Status> {
        let Some(command) = self.renewal_command(resolved, patch) else { return Ok(None) };
        match self.propose(command).await? {
            Outcome::Committed { objects, .. } => {
                let reply = Reply::Object { object: stored(objects)?, created: false };
                Ok(Some(Answer { reply, warnings: resolved.warnings.clone() }))
            }
            Outcome::Failed { .. } => Ok(None),
            Outcome::Deposed { .. } => Err(deposed()),
        }
    }

    fn renewal_command(&self, resolved: &ResolvedRequest, patch: &[u8]) -> Option<Command> {
        if resolved.namespace() != NODE_LEASE_NAMESPACE
            || !LEASE.is(resolved.resource.name.as_str())
            || resolved.is_dry_run()
        {
            return None;
        }
        let time = patch.strip_prefix(br#"{"spec":{"renewTime":""#)?.strip_suffix(br#""}}"#)?;
        let time = std::str::from_utf8(time).ok()?;
        let state = self.state();
        if Timestamp::parse(time)?.micros() != time || !resolved.tracks_fields || !is_admitted(resolved, &state) {
            return None;
        }

        let old = state.get(&resolved.key())?;
        let payload = renewed(old, time, &resolved.field_manager(), self.now())?;
        Some(Command::update(old.key().clone(), old.revision(), payload).volatile())
    }
}

/// Whether NodeRestriction and NamespaceLifecycle accept the renewal, and no webhook or policy could see it.
fn is_admitted(resolved: &ResolvedRequest, state: &State) -> bool {
    let is_unused = |resource: &&str| {
        let range = KeyRange::resource(&GroupResource::new("admissionregistration.k8s.io", resource));
        state.range(&range).next().is_none()
    };
    resolved.call.user.name.strip_prefix("system:node:").is_none_or(|node| node == resolved.name())
        && state.get(&Key::of("namespaces", "", NODE_LEASE_NAMESPACE)).is_some()
        && DYNAMIC_ADMISSION.iter().all(is_unused)
}

/// `old` with a new `renewTime`, if `manager` is its only field manager and already owns that field.
fn renewed(old: &Object, time: &str, manager: &str, now: Timestamp) -> Option<Payload> {
    let old_bytes = old.bytes();
    let Lease { metadata, spec } = serde_json::from_slice(&old_bytes).ok()?;
    let [entry] = metadata.managed_fields;
    let is_owner = (entry.manager, entry.operation, entry.api_version) == (manager, "Update", "coordination.k8s.io/v1")
        && entry.subresource.is_none();
    if !is_owner || metadata.deletion_timestamp.is_some() || spec.renew_time == time || old.revision_at() == 0 {
        return None;
    }

    let now = now.to_string();
    let mut bytes = old_bytes.to_vec();
    for (before, after) in [(spec.renew_time, time), (entry.time, now.as_str())] {
        if before.len() != after.len() {
            return None;
        }
        let at = before.as_ptr().addr() - old_bytes.as_ptr().addr();
        bytes[at..at + after.len()].copy_from_slice(after.as_bytes());
    }
    let new = Object::with_revision_at(old.key().clone(), old.revision(), bytes.into(), old.revision_at());
    Some(Payload::of_object(&new))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::tests::{World, world};
    use skiff_object::tree::{Tree, TreePath, json};
    use skiff_object::{Call, Target, User, Verb};

    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    const RENEWAL: &str = r#"{"spec":{"renewTime":"2027-01-15T08:00:10.000001Z"}}"#;

    async fn with_lease() -> World {
        let world = world().await;
        world.ok("POST /api/v1/namespaces", json!({"metadata": {"name": NODE_LEASE_NAMESPACE}})).await;
        let spec = json!({"holderIdentity": "n1", "renewTime": "2027-01-15T08:00:00.000000Z"});
        world.ok(&format!("POST {LEASES}"), json!({"metadata": {"name": "n1"}, "spec": spec})).await;
        world
    }

    fn takes_shortcut(world: &World, node: &str, user_agent: &str, patch: &str) -> bool {
        let target = Target {
            group: "coordination.k8s.io".into(),
            version: "v1".into(),
            resource: "leases".into(),
            namespace: NODE_LEASE_NAMESPACE.into(),
            name: "n1".into(),
            ..Target::default()
        };
        let call = Call {
            user: User::named(&format!("system:node:{node}"), &["system:nodes"]),
            verb: Verb::Patch,
            target,
            options: Default::default(),
            body: Default::default(),
            user_agent: user_agent.into(),
        };
        let resolved = ResolvedRequest::find(&world.api.registry, call).unwrap();
        world.api.renewal_command(&resolved, patch.as_bytes()).is_some()
    }

    #[tokio::test]
    async fn the_shortcut_stores_the_same_bytes_as_the_pipeline() {
        let mut stored = Vec::new();
        for kind in ["application/merge-patch+json", "application/strategic-merge-patch+json"] {
            let world = with_lease().await;
            world.clock.advance(Duration::from_secs(10));
            assert!(takes_shortcut(&world, "n1", "test", RENEWAL));

            let patch: Tree = serde_json::from_str(RENEWAL).unwrap();
            let (code, lease) = world.send_with(&format!("PATCH {LEASES}/n1"), patch, &[("content-type", kind)]).await;
            assert_eq!((code, lease.text("spec.renewTime")), (200, "2027-01-15T08:00:10.000001Z"));
            stored.push(world.api.state().get(&LEASE.key(NODE_LEASE_NAMESPACE, "n1")).unwrap().bytes());
        }
        assert_eq!(stored[0], stored[1]);
    }

    #[tokio::test]
    async fn anything_but_a_plain_renewal_goes_through_the_pipeline() {
        let world = with_lease().await;
        assert!(!takes_shortcut(&world, "n2", "test", RENEWAL));
        assert!(!takes_shortcut(&world, "n1", "another-manager", RENEWAL));
        assert!(!takes_shortcut(&world, "n1", "test", &RENEWAL.replace("01-15", "13-15")));
        assert!(!takes_shortcut(&world, "n1", "test", &RENEWAL.replace("Z", r#"Z","holderIdentity":"n2"#)));

        let hooks = "POST /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        world.ok(hooks, json!({"metadata": {"name": "hooks"}})).await;
        assert!(!takes_shortcut(&world, "n1", "test", RENEWAL));
    }
}
