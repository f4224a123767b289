//! Protects the record of the cluster's incarnations, which only a restore writes.
//!
//! Without the record, a restored copy would take itself for the original. So this check cannot be disabled.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath};

const NAME: &str = "skiff-incarnations";

pub struct Incarnations;

impl Plugin for Incarnations {
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let is_record = object.or(on.old).is_some_and(|tree| tree.text("metadata.name") == NAME);
        if on.namespace != "kube-system" || !is_record {
            return Ok(());
        }

        // Labels and the annotations of other programs may change.
        if object.zip(on.old).is_some_and(|(new, old)| own_annotations(new).eq(own_annotations(old))) {
            return Ok(());
        }
        Err(Status::forbidden(&on.resource.name, NAME, "it records the restores of this cluster; only skiff writes it"))
    }
}

fn own_annotations(record: &Tree) -> impl Iterator<Item = (&str, &Tree)> {
    let all = record.map("metadata.annotations").into_iter().flat_map(|annotations| annotations.iter());
    all.map(|(key, value)| (&**key, value)).filter(|(key, _)| key.starts_with("skiff.io/"))
}
