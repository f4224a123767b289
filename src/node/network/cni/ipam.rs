//! Allocates pod addresses from the node's pod CIDRs.
//!
//! Each allocation is a file that is named after the address and contains its owner. The file is created exclusively,
//! so concurrent calls cannot allocate the same address. Allocation is round-robin, because a released address may
//! still be cached elsewhere.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use nix::fcntl::{Flock, FlockArg};

/// Address allocations, stored in one directory.
pub struct Ipam {
    dir: PathBuf,
    _lock: Flock<File>,
}

/// Why an allocation failed.
#[derive(Debug, thiserror::Error)]
pub enum IpamError {
    #[error("all {0} pod addresses of {1} are in use; delete pods or give the node a larger subnet")]
    Exhausted(u128, IpNet),
    #[error("cannot keep pod addresses in {}", .0.display())]
    State(PathBuf, #[source] io::Error),
}

/// The addresses of each sandbox, by its ID.
pub type Allocations = BTreeMap<String, Vec<IpAddr>>;

/// One address of one interface of a sandbox.
pub struct Lease {
    pub sandbox: String,
    pub ifname: String,
    pub address: IpAddr,
}

/// Begins the owners that are no sandboxes, but test the firewall.
pub const PROBE_PREFIX: &str = "probe-";
/// Records the last allocation of each family.
const LAST: [&str; 2] = ["last", "last6"];

impl Ipam {
    /// Opens and locks the directory, and frees the allocations whose content a power cut or a full disk has lost.
    pub fn open(dir: &Path) -> Result<Self, IpamError> {
        let failed = |error| IpamError::State(dir.into(), error);
        fs::create_dir_all(dir).map_err(failed)?;
        let file =
            OpenOptions::new().create(true).truncate(false).write(true).open(dir.join("lock")).map_err(failed)?;
        let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| failed(errno.into()))?;
        let ipam = Self { dir: dir.into(), _lock: lock };
        ipam.release("")?;
        Ok(ipam)
    }

    /// The address of `owner` in `subnet`: the one it has already, else the next free one.
    pub fn allocate(&self, owner: &str, subnet: IpNet) -> Result<IpAddr, IpamError> {
        let failed = |error| IpamError::State(self.dir.clone(), error);
        if let Some(held) = self.held(owner).map_err(failed)?.into_iter().find(|held| subnet.contains(held)) {
            return Ok(held);
        }
        // Network address, gateway and broadcast are not for pods.
        let (first, count) =
            (number(subnet.network()) + 2, (number(subnet.broadcast()) - number(subnet.network())).saturating_sub(2));
        let last_file = self.dir.join(LAST[usize::from(subnet.addr().is_ipv6())]);
        let last = fs::read_to_string(&last_file).ok().and_then(|text| text.trim().parse::<IpAddr>().ok());
        let last = last.filter(|last| subnet.contains(last));
        let start = last.map_or(0, |last| number(last).wrapping_sub(first).wrapping_add(1));
        for step in 0..count {
            let number = first + start.wrapping_add(step) % count;
            let address: IpAddr = match subnet {
                IpNet::V4(_) => Ipv4Addr::from(number as u32).into(),
                IpNet::V6(_) => Ipv6Addr::from(number).into(),
            };
            match OpenOptions::new().write(true).create_new(true).open(self.dir.join(address.to_string())) {
                Ok(mut file) => {
                    file.write_all(owner.as_bytes()).map_err(failed)?;
                    fs::write(&last_file, address.to_string()).map_err(failed)?;
                    return Ok(address);
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(failed(error)),
            }
        }
        Err(IpamError::Exhausted(count, subnet))
    }

    /// Gives `owner` this address of `subnet`, if it is one for pods and free.
    pub fn prefer(&self, owner: &str, subnet: IpNet, address: IpAddr) -> Result<(), IpamError> {
        let failed = |error| IpamError::State(self.dir.clone(), error);
        let is_for_pods = (number(subnet.network()) + 2..number(subnet.broadcast())).contains(&number(address));
        let has_one = self.held(owner).map_err(failed)?.iter().any(|held| subnet.contains(held));
        let file = self.dir.join(address.to_string());
        if subnet.contains(&address) && is_for_pods && !has_one && !file.exists() {
            fs::write(file, owner).map_err(failed)?;
        }
        Ok(())
    }

    /// Releases the addresses of `owner`. Idempotent, because DEL may be repeated.
    pub fn release(&self, owner: &str) -> Result<Vec<IpAddr>, IpamError> {
        let failed = |error| IpamError::State(self.dir.clone(), error);
        let held = self.held(owner).map_err(failed)?;
        for address in &held {
            fs::remove_file(self.dir.join(address.to_string())).map_err(failed)?;
        }
        Ok(held)
    }

    fn held(&self, owner: &str) -> io::Result<Vec<IpAddr>> {
        let mut held = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let Some(address) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // Some file systems keep the length of a file whose content was lost, and read it as zeros.
            let content = fs::read(entry.path())?;
            if content.split(|byte| *byte == 0).next() == Some(owner.as_bytes()) {
                held.push(address);
            }
        }
        Ok(held)
    }
}

pub fn allocations(dir: &Path) -> io::Result<Allocations> {
    let mut allocations = Allocations::new();
    for Lease { sandbox, address, .. } in leases(dir)? {
        allocations.entry(sandbox).or_default().push(address);
    }
    allocations.values_mut().for_each(|addresses| addresses.sort_unstable());
    Ok(allocations)
}

/// Needs no lock: a sandbox is connected after its file is complete, and disconnected before that is removed.
pub fn leases(dir: &Path) -> io::Result<Vec<Lease>> {
    let mut leases = Vec::new();
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(leases),
        entries => entries?,
    };

    for entry in entries {
        let entry = entry?;
        let Some(address) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let owner = match fs::read(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            owner => owner?,
        };
        let owner = str::from_utf8(&owner).ok().and_then(|owner| owner.split_once(' '));
        if let Some((id, ifname)) = owner.filter(|(id, _)| id.is_ascii() && !id.starts_with(PROBE_PREFIX)) {
            leases.push(Lease { sandbox: id.to_owned(), ifname: ifname.to_owned(), address });
        }
    }
    Ok(leases)
}

fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u32::from(ip).into(),
        IpAddr::V6(ip) => ip.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Small(Ipam);

    impl Small {
        fn allocate(&self, owner: &str) -> Result<IpAddr, IpamError> {
            self.0.allocate(owner, "10.42.0.0/29".parse().unwrap())
        }

        fn release(&self, owner: &str) -> Result<Vec<IpAddr>, IpamError> {
            self.0.release(owner)
        }
    }

    fn open(dir: &Path) -> Small {
        Small(Ipam::open(dir).unwrap())
    }

    #[test]
    fn a_pod_gets_its_previous_address_unless_that_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let ipam = open(dir.path());
        let given = |owner: &str, previous: &str| {
            ipam.0.prefer(owner, "10.42.0.0/29".parse().unwrap(), previous.parse().unwrap()).unwrap();
            ipam.allocate(owner).unwrap().to_string()
        };
        assert_eq!(given("a", "10.42.0.5"), "10.42.0.5");
        assert_eq!(
            [given("b", "10.42.0.5"), given("c", "10.42.0.1"), given("d", "10.42.9.5")],
            ["10.42.0.2", "10.42.0.3", "10.42.0.4"]
        );
    }

    #[test]
    fn a_pod_has_an_address_of_each_family() {
        let dir = tempfile::tempdir().unwrap();
        let ipam = open(dir.path());
        let v6 = |owner: &str| ipam.0.allocate(owner, "fd00:42::/64".parse().unwrap()).unwrap().to_string();
        assert_eq!((ipam.allocate("a").unwrap().to_string(), v6("a")), ("10.42.0.2".into(), "fd00:42::2".into()));
        assert_eq!((v6("b"), v6("a")), ("fd00:42::3".into(), "fd00:42::2".into()));
        assert_eq!(ipam.release("a").unwrap().len(), 2);
        assert_eq!(v6("c"), "fd00:42::4");
    }

    #[test]
    fn allocation_is_round_robin_and_stable() {
        let dir = tempfile::tempdir().unwrap();
        let ipam = open(dir.path());
        assert_eq!(ipam.allocate("a").unwrap().to_string(), "10.42.0.2");
        assert_eq!(ipam.allocate("b").unwrap().to_string(), "10.42.0.3");
        assert_eq!(ipam.allocate("a").unwrap().to_string(), "10.42.0.2");
        assert_eq!(ipam.release("a").unwrap().len(), 1);
        assert!(ipam.release("a").unwrap().is_empty());
        drop(ipam);
        assert_eq!(open(dir.path()).allocate("c").unwrap().to_string(), "10.42.0.4");
    }

    #[test]
    fn an_allocation_without_an_owner_is_free() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("10.42.0.2"), "a").unwrap();
        fs::write(dir.path().join("10.42.0.3"), "").unwrap();
        fs::write(dir.path().join("10.42.0.4"), [0; 69]).unwrap();
        assert_eq!(open(dir.path()).allocate("b").unwrap().to_string(), "10.42.0.3");
        assert_eq!(open(dir.path()).allocate("c").unwrap().to_string(), "10.42.0.4");
    }

    #[test]
    fn a_full_subnet_fails_until_an_address_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let ipam = open(dir.path());
        for owner in 0..5 {
            ipam.allocate(&owner.to_string()).unwrap();
        }
        assert!(matches!(ipam.allocate("more"), Err(IpamError::Exhausted(5, _))));
        ipam.release("3").unwrap();
        assert_eq!(ipam.allocate("more").unwrap().to_string(), "10.42.0.5");
    }
}
