//! The size of a snapshot, as restic finds it in the repository.

use crate::process::Operation;
use crate::{Error, Repository, Snapshot, checked_id, words};

impl Repository {
    /// The sum of the sizes of the snapshot's files, holes included. A file with several names counts once. Takes no lock.
    pub async fn restored_bytes(&self, snapshot: &Snapshot) -> Result<u64, Error> {
        let arguments = words(&["stats", "--json", "--no-lock", "--mode=restore-size", checked_id(&snapshot.id)?]);
        let output = self.run(Operation::Manage, arguments).await?.output;
        output.total_size.ok_or_else(|| output.error())
    }
}
