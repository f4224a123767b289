//! The problem of a destination that is ahead of its cluster. Pure.

use super::report::Problem;
use skiff_base::names::shortened;

const NAMED_MAX: usize = 8;

/// `snapshots` have changes that the cluster lacks, and the newest comes first.
pub fn diverged(snapshots: &[String]) -> Option<Problem> {
    let newest = snapshots.first()?;
    let names = shortened(snapshots, NAMED_MAX);

    let message = format!(
        "the destination has snapshots with changes that this cluster lacks, because a copy of the cluster has run, \
         or this one has gone back to an older disk image or snapshot: {names}"
    );
    let remedy = format!(
        "To return to that state, run `skiff snapshot restore {newest}`. To keep this one, stop the copy and delete \
         those snapshots; until then, `skiff restore` asks which one to take."
    );
    Some(Problem::warning("SnapshotsDiverged", message, remedy))
}
