//! Keeps the two documents of aggregated discovery, which every client fetches when it starts.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use skiff_resources::Served;

use super::aggregate::{self, Table};
use super::negotiate::Format;
use super::{discovery, encode, openapi};

#[derive(Default)]
pub struct DiscoveryCache([Mutex<Option<Kept>>; 2]);

#[derive(Clone, Copy)]
pub enum Groups {
    /// `/api`
    Core,
    /// `/apis`
    Named,
}

#[derive(Clone)]
pub struct Document {
    pub json: Bytes,
    pub etag: String,
}

/// A document with the tables that it was made from. A table is replaced when it changes.
struct Kept {
    served: Weak<Served>,
    remote: Weak<Table>,
    document: Document,
}

impl DiscoveryCache {
    pub fn get(&self, groups: Groups, served: &Arc<Served>, remote: &Arc<Table>) -> Document {
        let mut kept = self.0[groups as usize].lock();
        kept.take_if(|kept| kept.served.as_ptr() != Arc::as_ptr(served) || kept.remote.as_ptr() != Arc::as_ptr(remote));
        let make = || {
            let document = document(groups, served, remote);
            Kept { served: Arc::downgrade(served), remote: Arc::downgrade(remote), document }
        };
        kept.get_or_insert_with(make).document.clone()
    }
}

fn document(groups: Groups, served: &Served, remote: &Table) -> Document {
    let tree = match groups {
        Groups::Core => discovery::aggregated_core(served),
        Groups::Named => aggregate::discovery::with_aggregated(discovery::aggregated(served), remote),
    };
    let json = encode::plain(&tree, Format::JSON);
    let etag = format!("\"{}\"", openapi::digest([&json]));
    Document { json, etag }
}

#[cfg(test)]
mod tests {
    use skiff_resources::Registry;

    use super::*;

    #[test]
    fn a_document_is_made_again_only_when_the_registry_has_changed() {
        let (cache, remote) = (DiscoveryCache::default(), Arc::default());
        let (usual, all) = (Registry::built_in().load(), Registry::of(|_, _| true).load());
        let [first, again, changed] = [&usual, &usual, &all].map(|served| cache.get(Groups::Named, served, &remote));

        assert_eq!(first.json.as_ptr(), again.json.as_ptr());
        assert!(changed.json.len() > first.json.len() && changed.etag != first.etag);
    }
}
