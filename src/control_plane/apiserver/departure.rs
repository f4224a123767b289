//! Records that the Node of a server was deleted, so that the leader removes the server from the cluster.
//!
//! The record is part of the write that deletes the Node, and no API serves it. So no change of the leader loses it,
//! and a Node that is merely absent, as after a restore, removes nobody.

use skiff_object::tree::json;
use skiff_object::{GroupResource, Key, ObjectRef, TreePath};
use skiff_store::{Action, Expect, KeyRange, Payload, State, Write};

/// The records. Each has the name of its member object.
pub fn resource() -> GroupResource {
    GroupResource::new("skiff.io", "departures")
}

/// The records for the deletion of `node`: none unless a server runs it.
pub(crate) fn writes(state: &State, node: &str) -> Vec<Write> {
    let runs_node = |member: &&ObjectRef| {
        let member = member.tree();
        let is = |path: &str| member.flag(path) == Some(true);
        member.text("spec.name") == node && !is("spec.isRemoved") && !is("spec.isWitness") && !is("spec.isAgentless")
    };
    let record = |member: &ObjectRef| {
        let id = member.key().name();
        let payload = Payload::find(json!({"metadata": {"name": id, "resourceVersion": ""}}).to_string())?;
        Some(Write { key: Key::new(&resource(), "", id), expect: Expect::Any, action: Action::Put(payload) })
    };

    let members = KeyRange::resource(&GroupResource::new("skiff.io", "members"));
    state.range(&members).filter(runs_node).filter_map(record).collect()
}
