//! The stored Addons, divided into those of this server and those of the others.

use std::collections::BTreeMap;

use skiff_object::view::Reference;
use skiff_object::{ObjectRef, Status};

use super::declarations::Declarations;
use super::object_id::Resolver;
use super::record::{KIND, NAMESPACE, Record};
use super::{Controller, Membership, Role};

#[derive(Default)]
pub(super) struct Records {
    /// By the path of their file.
    pub own: BTreeMap<String, Stored>,
    /// Those of other members. A server that has left the cluster declares nothing.
    pub others: Vec<Record>,
    /// A server with another name uses the ID of this one's ledger, so one ledger is a copy of the other.
    pub has_twin: bool,
}

/// What is stored about a file of this server.
pub(super) struct Stored {
    pub addon: ObjectRef,
    /// Also has the objects of the duplicates.
    pub record: Record,
    /// Further Addons for the same path, taken over from former servers.
    pub duplicates: Vec<ObjectRef>,
}

impl Records {
    pub fn all(&self) -> impl Iterator<Item = &Record> {
        self.own.values().map(|stored| &stored.record).chain(&self.others)
    }

    pub fn declarations(&self) -> Declarations<'_> {
        Declarations::new(self.all())
    }

    fn add_own(&mut self, addon: ObjectRef, record: Record) {
        let Some(stored) = self.own.get_mut(&record.source) else {
            self.own.insert(record.source.clone(), Stored { addon, record, duplicates: Vec::new() });
            return;
        };
        stored.record.objects.extend(record.objects);
        stored.record.removed.extend(record.removed);
        stored.record.kept.extend(record.kept);
        stored.duplicates.push(addon);
    }
}

impl Stored {
    pub fn reference(&self) -> Reference {
        Reference::to(&KIND, &self.addon)
    }
}

impl Controller {
    /// Lists the Addons with a consistent read: the cache may lack a declaration that must prevent a deletion.
    pub(super) async fn list_records(&self, resolver: &Resolver, membership: &Membership) -> Result<Records, Status> {
        let list = self.addons.client.list(&KIND, NAMESPACE, Default::default()).await?;

        let mut records = Records::default();
        for addon in list.items {
            let mut record = Record::read(&addon.tree(), |id| resolver.normalize(id));
            if record.server.id.is_empty() {
                // Releases up to 0.2 do not mark their packaged manifests.
                record.is_packaged = self.addons.packaged.iter().any(|packaged| packaged.file == record.source);
            }

            let server = &record.server;
            let is_member = membership.servers.as_ref().is_none_or(|servers| servers.contains(&server.name));
            // Only at the start, so that two servers with one name cannot take Addons from each other forever.
            let is_of_predecessor = !self.has_published && server.name == self.addons.server;
            let is_abandoned = !is_member && membership.role == Role::Leader;

            // At the start, another name is this server's former one.
            let has_own_id = server.id == self.ledger.id;
            if has_own_id && self.has_published && server.name != self.addons.server {
                records.has_twin = true;
                records.others.push(record);
            } else if has_own_id || is_of_predecessor || is_abandoned {
                records.add_own(addon, record);
            } else if is_member {
                records.others.push(record);
            }
        }
        Ok(records)
    }
}
