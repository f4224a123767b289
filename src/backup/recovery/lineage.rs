//! Which snapshot of a cluster has its newest state. Revisions and incarnations decide that, never a clock. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use skiff_client::identity::Identity;
use skiff_object::Revision;
use skiff_store::State;

/// Where in the history of which cluster a snapshot was saved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Lineage {
    pub cluster: String,
    pub incarnation: String,
    /// See [`Identity::ancestors`].
    pub ancestors: BTreeMap<String, Revision>,
    pub revision: Revision,
}

impl Lineage {
    /// `None` for a state without `kube-system`.
    pub fn of(state: &State) -> Option<Self> {
        let identity = Identity::find(|key| state.get(key))?;
        Some(Self {
            cluster: identity.cluster().to_owned(),
            incarnation: identity.incarnation().to_owned(),
            ancestors: identity.ancestors().clone(),
            revision: state.revision(),
        })
    }

    /// Whether this state came after `other`, which it either contains or was restored in place of.
    pub fn follows(&self, other: &Self) -> bool {
        if self.cluster != other.cluster {
            return false;
        }
        if self.incarnation == other.incarnation {
            return self.revision > other.revision;
        }
        self.ancestors.get(&other.incarnation).is_some_and(|last| other.revision <= *last)
    }
}
