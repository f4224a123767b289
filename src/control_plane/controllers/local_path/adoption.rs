//! Finds out whether a new volume takes over a directory that was there before its claim, as a `pathPattern` may cause.
//!
//! Such a volume gets the reclaim policy `Retain`, since skiff cannot prove that the files in it belong to the claim.

use std::path::Path;

use super::volume::NewVolume;
use super::{Provisioner, in_time};
use skiff_client::volumes::Claim;
use skiff_client::volumes::local::LISTED_MAX;
use skiff_object::{Status, TreePath};

/// The reason of the Event that reports it.
pub const DIRECTORY_ADOPTED: &str = "DirectoryAdopted";
const POLICY: &str = "spec.persistentVolumeReclaimPolicy";

impl Provisioner {
    /// Changes the policy of `new` unless its directory is provably new, and returns the message for the claim's owner.
    ///
    /// Must be called before the node creates the directory. One that an interrupted attempt has created is kept too.
    pub(super) async fn retain_if_adopted(&self, claim: &Claim, new: &mut NewVolume) -> Result<Option<String>, Status> {
        let path = Path::new(&new.request.path);
        // Nobody could know the claim's UID before it existed.
        if new.request.path.contains(claim.uid()) || new.volume.text(POLICY) != "Delete" {
            return Ok(None);
        }

        let finding = match self.has_directory(&new.node, &new.request.path).await? {
            Some(true) => "existed",
            Some(false) => return Ok(None),
            None => "may have existed",
        };

        let message = format!(
            "{} {finding} before this claim, so its volume has the reclaim policy Retain, and its files outlive the claim",
            path.display()
        );
        new.volume.set(POLICY, "Retain");
        Ok(Some(message))
    }

    /// `None` if the node cannot tell: its list is cut.
    async fn has_directory(&self, node: &str, path: &str) -> Result<Option<bool>, Status> {
        let path = Path::new(path);
        let parent = [path.parent().unwrap_or(path).display().to_string()];
        let dirs = in_time(self.nodes.list(node, &parent)).await?;
        let is_listed = dirs.iter().any(|dir| path == Path::new(dir));
        Ok((is_listed || dirs.len() < LISTED_MAX).then_some(is_listed))
    }
}
