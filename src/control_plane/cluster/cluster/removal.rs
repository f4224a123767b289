//! What a server knows of its own removal from the cluster.
//!
//! Silence is an outage, and a refusal may be about versions. Only a server that lists this one as removed is proof.
//! The proof is kept in a file, because the next start may be without a network.

use std::path::{Path, PathBuf};

use super::{Member, hex};
use skiff_base::fs;

/// In `server`. It has the member ID, which a cluster reset or a restore replaces.
const FILE: &str = "removed";

/// The record of the member `id` in the folder `server`.
#[derive(Clone)]
pub(super) struct Record {
    file: PathBuf,
    id: String,
}

impl Record {
    pub fn of(folder: &Path, id: u64) -> Self {
        Self { file: folder.join(FILE), id: hex(id) }
    }

    /// A file that cannot be read proves nothing.
    pub fn exists(&self) -> bool {
        fs::read_if_exists(&self.file).is_ok_and(|text| text.as_ref() == Some(&self.id))
    }

    /// Writes only what differs, so it can be repeated until a full disk has room.
    pub fn set(&self, is_removed: bool) {
        let written = match (self.exists(), is_removed) {
            (false, true) => fs::write_atomic(&self.file, self.id.as_bytes(), 0o600),
            (true, false) => fs::remove_if_exists(&self.file),
            _ => Ok(()),
        };
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record whether this server was removed");
        }
    }
}

/// Whether `members` shows the removal of `id`, if it comes from a server that has just refused that ID.
///
/// That server accepts this one's certificate and version, or it would not have sent the list.
pub(super) fn is_shown_by(members: &[Member], id: u64) -> bool {
    !members.is_empty() && members.iter().all(|member| member.number() != id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_holds_for_one_member_id_until_it_is_withdrawn() {
        let folder = tempfile::tempdir().unwrap();
        let record = |id| Record::of(folder.path(), id);

        record(1).set(true);
        assert!(record(1).exists() && !record(2).exists());
        record(1).set(false);
        assert!(!record(1).exists());
    }

    #[test]
    fn only_a_list_of_other_members_shows_a_removal() {
        let members = [1, 2].map(|id| Member { id: hex(id), ..Member::default() });
        assert!(is_shown_by(&members, 3));
        assert!(!is_shown_by(&members, 2) && !is_shown_by(&[], 3));
    }
}
