//! Which pods of a node share an iSCSI disk or session.
//!
//! An IQN does not identify a server: appliances of one make come with the same. Two volumes are one disk only if they
//! also have a portal in common. A record of an older release has no portals, and stands for all sessions of its target.

use std::path::PathBuf;

use super::RemoteError;
use super::iscsi::{Lun, Portals};
use crate::VolumeError;
use crate::holds::{Backing, Held, Hold};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    pub lun: Lun,
    /// The mount point for the node.
    pub mount: PathBuf,
}

impl From<Disk> for Backing {
    fn from(Disk { lun, mount }: Disk) -> Self {
        Self::Iscsi { lun, mount }
    }
}

/// Completes the record that an older release has written for a mounted volume.
pub async fn record_portals(held: &mut Held) -> Result<(), VolumeError> {
    if let Backing::Iscsi { lun, .. } = &mut held.hold.backing
        && lun.portals.is_empty()
    {
        lun.portals = lun.connected_portals();
        held.save().await?;
    }
    Ok(())
}

/// Makes `held` a hold of the disk, with the mount that it already has on this node, if any.
pub async fn join(held: &mut Held, wanted: Disk) -> Result<Disk, VolumeError> {
    let others = staged(&wanted.lun, &held.others().await?);
    let has_old_records = others.iter().any(|other| other.lun.portals.is_empty());
    let own = staged(&wanted.lun, std::slice::from_ref(&held.hold));
    let connected = wanted.lun.connected_portals();

    let disk = place(wanted, [own, others].concat(), &connected);
    let backing = Backing::from(disk.clone());
    if held.hold.backing != backing {
        held.hold.backing = backing;
        held.save().await?;
    }

    // With a session to a second server, nobody could tell any more which one the old records mean.
    if has_old_records && !connected.is_empty() && connected.is_disjoint(&disk.lun.portals) {
        return Err(RemoteError::UnknownPortal(disk.lun.iqn).into());
    }
    Ok(disk)
}

/// Removes the disks and ends the sessions of `lun` that the other holds of its target do not need. Blocks.
pub fn leave(lun: &Lun, others: &[Hold]) -> Result<(), RemoteError> {
    let others = staged(lun, others);
    let connected = lun.connected_portals();

    let portals = unshared(lun, others.iter().filter(|other| other.lun.number == lun.number), &connected);
    Lun { portals, ..lun.clone() }.remove_disks()?;

    // Without a portal, this also removes the records of an older release that have no session.
    if others.is_empty() && lun.portals.is_empty() {
        return Ok(lun.log_out(None)?);
    }
    Ok(unshared(lun, others.iter(), &connected).iter().try_for_each(|portal| lun.log_out(Some(portal)))?)
}

/// The disks that holds of the target of `wanted` have on its interface.
fn staged(wanted: &Lun, holds: &[Hold]) -> Vec<Disk> {
    let disks = holds.iter().filter(|hold| hold.is_staged).filter_map(|hold| match &hold.backing {
        Backing::Iscsi { lun, mount } => Some(Disk { lun: lun.clone(), mount: mount.clone() }),
        _ => None,
    });
    disks.filter(|disk| disk.lun.interface == wanted.interface).collect()
}

fn portals_of<'a>(lun: &'a Lun, connected: &'a Portals) -> &'a Portals {
    if lun.portals.is_empty() { connected } else { &lun.portals }
}

fn place(mut wanted: Disk, mut staged: Vec<Disk>, connected: &Portals) -> Disk {
    // Old records last: after a reboot, their mount is no longer the one in use.
    staged.sort_by_key(|disk| disk.lun.portals.is_empty());
    let same = staged.into_iter().find(|disk| {
        disk.lun.number == wanted.lun.number && !portals_of(&disk.lun, connected).is_disjoint(&wanted.lun.portals)
    });

    if let Some(same) = same {
        // The last pod to leave has to know all sessions.
        wanted.lun.portals.extend(portals_of(&same.lun, connected).iter().cloned());
        wanted.mount = same.mount;
    }
    wanted
}

fn unshared<'a>(lun: &Lun, others: impl Iterator<Item = &'a Disk>, connected: &Portals) -> Portals {
    others.fold(portals_of(lun, connected).clone(), |left, other| &left - portals_of(&other.lun, connected))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn portals(names: &str) -> Portals {
        names.split_whitespace().map(str::to_owned).collect()
    }

    fn disk(at: &str, mount: &str) -> Disk {
        let released = serde_json::from_str(r#"{"iqn": "iqn.2026-01.test:a", "interface": "skiff", "number": 1}"#);
        Disk { lun: Lun { portals: portals(at), ..released.unwrap() }, mount: mount.into() }
    }

    #[test]
    fn a_mount_is_shared_only_with_a_portal_in_common() {
        let placed = |at| place(disk(at, "own"), vec![disk("a b", "first")], &portals("a b"));
        assert_eq!(placed("c"), disk("c", "own"));
        assert_eq!(placed("b"), disk("a b", "first"));
    }

    #[test]
    fn the_mount_of_an_older_release_belongs_to_the_connected_server() {
        let old = disk("", "old");
        assert_eq!(place(disk("a", "own"), vec![old.clone()], &portals("a")), disk("a", "old"));
        assert_eq!(place(disk("b", "own"), vec![old.clone()], &portals("a")), disk("b", "own"));

        // After a reboot.
        assert_eq!(place(disk("a", "own"), vec![old.clone()], &portals("")), disk("a", "own"));
        assert_eq!(place(disk("a", "own"), vec![old, disk("a", "new")], &portals("a")), disk("a", "new"));
    }

    #[test]
    fn only_sessions_that_nobody_needs_are_ended() {
        let ended = |own, other| unshared(&disk(own, "").lun, [disk(other, "")].iter(), &portals("a b"));
        assert_eq!(ended("a", "b"), portals("a"));
        assert_eq!(ended("a b", "b"), portals("a"));
        assert_eq!(ended("", "b"), portals("a"));
        assert_eq!(ended("a", ""), portals(""));
    }
}
