//! What the snapshot indexes for volumes.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{HashMap, OrdSet};

use super::attachment::AttachableId;
use super::matching::AccessModes;
use super::{Claim, Volume};
use crate::ObjectView;
use skiff_object::view::{
    CsiStorageCapacity, Node, NodeTerm, PersistentVolume, PersistentVolumeClaim, Pod, VolumeAttachment,
};
use skiff_object::{Key, ObjectRef, View};

pub const HOST_NAME: &str = "kubernetes.io/hostname";

/// Something by which objects are found.
pub enum Relation {
    UsesClaim {
        namespace: String,
        name: String,
    },
    NamesClaim {
        namespace: String,
        name: String,
    },
    NamesVolume(String),
    /// Of the volumes that stand for a disk, and of the nodes that have it attached.
    Attachable(AttachableId),
    AttachesVolume(String),
    AttachesToNode(String),
    CapacityOfClass(String),
}

/// Volumes or claims of a class, in a place. Each shelf is sorted by access modes, then by size.
#[derive(Clone, Copy)]
pub enum Shelf<'a> {
    FreeVolumes {
        class: &'a str,
    },
    /// Those free volumes whose node affinity names this host. Empty: those that name none.
    FreeVolumesOn {
        class: &'a str,
        host: &'a str,
    },
    OpenClaims {
        class: &'a str,
    },
}

type Entry = (AccessModes, i64, Key);

#[derive(Clone, Default)]
pub struct SizeIndex(HashMap<Arc<str>, OrdSet<Entry>>);

impl Relation {
    pub fn name(&self) -> String {
        match self {
            Self::UsesClaim { namespace, name } => format!("/uses-claim/{namespace}/{name}"),
            Self::NamesClaim { namespace, name } => format!("/names-claim/{namespace}/{name}"),
            Self::NamesVolume(name) => format!("/names-volume/{name}"),
            Self::Attachable(id) => format!("/attachable/{id}"),
            Self::AttachesVolume(name) => format!("/attaches/{name}"),
            Self::AttachesToNode(name) => format!("/attaches-to/{name}"),
            Self::CapacityOfClass(name) => format!("/capacity/{name}"),
        }
    }
}

pub fn relations(object: &ObjectRef) -> Vec<Relation> {
    match object.key().resource() {
        Pod::RESOURCE => {
            let pod = object.view::<Pod>();
            let claims = pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(object.key().name()));
            claims.map(|name| Relation::UsesClaim { namespace: object.key().namespace().into(), name }).collect()
        }
        PersistentVolume::RESOURCE => {
            let volume = object.view::<PersistentVolume>();
            let claim = volume
                .spec
                .claim_ref
                .iter()
                .map(|claim| Relation::NamesClaim { namespace: claim.namespace.clone(), name: claim.name.clone() });
            claim.chain(AttachableId::of(&volume).map(Relation::Attachable)).collect()
        }
        PersistentVolumeClaim::RESOURCE => {
            vec![Relation::NamesVolume(object.view::<PersistentVolumeClaim>().spec.volume_name.clone())]
        }
        // Agents cache all nodes and parse few of them.
        Node::RESOURCE if str::from_utf8(&object.bytes()).is_ok_and(|json| json.contains("\"volumesAttached\"")) => {
            let node = object.view::<Node>();
            let attached = node.status.volumes_attached.iter();
            attached.filter_map(|volume| AttachableId::parse(&volume.name)).map(Relation::Attachable).collect()
        }
        VolumeAttachment::RESOURCE => {
            let spec = object.view::<VolumeAttachment>().spec.clone();
            vec![Relation::AttachesVolume(spec.source.persistent_volume_name), Relation::AttachesToNode(spec.node_name)]
        }
        CsiStorageCapacity::RESOURCE => {
            vec![Relation::CapacityOfClass(object.view::<CsiStorageCapacity>().storage_class_name.clone())]
        }
        _ => Vec::new(),
    }
}

impl Shelf<'_> {
    fn name(self) -> String {
        match self {
            Self::FreeVolumes { class } => format!("free/{class}"),
            Self::FreeVolumesOn { class, host } => format!("on/{host}/{class}"),
            Self::OpenClaims { class } => format!("open/{class}"),
        }
    }
}

impl SizeIndex {
    pub fn add(&mut self, object: &ObjectRef) {
        for (shelf, entry) in entries(object) {
            self.0.entry(shelf.into()).or_default().insert(entry);
        }
    }

    pub fn remove(&mut self, object: &ObjectRef) {
        for (shelf, entry) in entries(object) {
            let Some(entries) = self.0.get_mut(shelf.as_str()) else { continue };
            entries.remove(&entry);
            if entries.is_empty() {
                self.0.remove(shelf.as_str());
            }
        }
    }

    /// One iterator for each set of access modes that includes `modes`, over the entries of at least `bytes`, the
    /// smallest first.
    pub fn at_least<'a>(
        &'a self,
        shelf: Shelf<'_>,
        modes: AccessModes,
        bytes: i64,
    ) -> impl Iterator<Item = impl Iterator<Item = &'a Entry> + use<'a>> + use<'a> {
        self.0.get(shelf.name().as_str()).into_iter().flat_map(move |entries| {
            let lowest = Key::of("", "", "");
            modes.supersets().map(move |modes| {
                let from = Bound::Included((modes, bytes, lowest.clone()));
                entries.range((from, Bound::Unbounded)).take_while(move |(other, ..)| *other == modes)
            })
        })
    }
}

fn entries(object: &ObjectRef) -> Vec<(String, Entry)> {
    if let Some(volume) = Volume::new(object).filter(is_free) {
        let class = volume.class_name();
        let entry = (AccessModes::of(&volume.spec.access_modes), volume.bytes(), object.key().clone());
        let places = hosts(&volume).into_iter().map(|host| Shelf::FreeVolumesOn { class, host });
        return places.chain([Shelf::FreeVolumes { class }]).map(|shelf| (shelf.name(), entry.clone())).collect();
    }

    let claim = ObjectView::new(object).filter(|claim: &Claim| claim.spec.volume_name.is_empty());
    let entry = |claim: Claim| {
        let modes = AccessModes::of(&claim.spec.access_modes);
        (Shelf::OpenClaims { class: claim.class_name() }.name(), (modes, claim.requested_bytes(), object.key().clone()))
    };
    claim.map(entry).into_iter().collect()
}

fn is_free(volume: &Volume) -> bool {
    volume.spec.claim_ref.is_none() && volume.status.phase == "Available" && !volume.is_deleting()
}

/// The hosts to which the volume's affinity limits it, or one empty name if others may match too.
fn hosts(volume: &Volume) -> Vec<&str> {
    fn named(term: &NodeTerm) -> Option<&Vec<String>> {
        let by_host = term.match_expressions.iter().find(|wanted| wanted.key == HOST_NAME && wanted.operator == "In");
        by_host.map(|wanted| &wanted.values)
    }

    let terms = volume.required_nodes().map(|required| required.node_selector_terms.iter());
    match terms.and_then(|terms| terms.map(named).collect::<Option<Vec<_>>>()) {
        Some(names) => names.into_iter().flatten().map(String::as_str).collect(),
        None => vec![""],
    }
}
