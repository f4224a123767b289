//! Logs in to iSCSI targets with the host's `iscsiadm`, and finds their disks in sysfs. Blocks.
//!
//! The sessions have an interface of their own, so that a logout never ends one of the host. Targets are not discovered:
//! a volume names all that a login needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::tools::{self, ToolError};
use super::{RemoteError, is_plain_name};
use skiff_base::hex::hex;
use skiff_pod::spec::volume::IscsiSource;

pub const PLUGIN: &str = "kubernetes.io~iscsi";

const SESSIONS: &str = "/sys/class/iscsi_session";
const OWN_INTERFACE: &str = "skiff";
const TIMEOUT: Duration = Duration::from_secs(60);
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long multipathd may take to combine several paths.
const MULTIPATH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Exit codes of iscsiadm.
const SESSION_EXISTS: i32 = 15;
const NO_RECORD: i32 = 21;
const CHAP_KEYS: [&str; 4] = [
    "node.session.auth.username",
    "node.session.auth.password",
    "node.session.auth.username_in",
    "node.session.auth.password_in",
];

/// Each is `HOST:PORT`, as given to iscsiadm.
pub type Portals = BTreeSet<String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lun {
    pub iqn: String,
    pub interface: String,
    pub number: u32,
    /// Empty in the records of older releases.
    #[serde(default)]
    pub portals: Portals,
}

impl Lun {
    pub fn of(source: &IscsiSource) -> Result<Self, RemoteError> {
        let interface = match (source.iscsi_interface.as_str(), source.initiator_name.as_str()) {
            ("" | "default", "") => OWN_INTERFACE.to_owned(),
            ("" | "default", name) => format!("{OWN_INTERFACE}-{}", hex(&Sha256::digest(name)[..4])),
            (given, "") => given.to_owned(),
            _ => return Err(RemoteError::Initiator),
        };

        // iscsiadm makes file names and lines of its records from these.
        let named = [("iqn", &source.iqn), ("iscsiInterface", &interface), ("initiatorName", &source.initiator_name)];
        let portals = source.portals.iter().chain([&source.target_portal]).map(|portal| ("portal", portal));
        if let Some((field, value)) =
            named.into_iter().chain(portals).find(|(_, it)| !it.is_empty() && !is_plain_name(it))
        {
            return Err(RemoteError::Name { field, value: value.clone() });
        }

        let portals = source.portals.iter().chain([&source.target_portal]).map(|portal| with_port(portal)).collect();
        Ok(Self { iqn: source.iqn.clone(), interface, number: source.lun, portals })
    }

    /// Logs in at all portals, of which one has to answer. Returns the device. Idempotent.
    pub fn connect(&self, source: &IscsiSource, secret: &BTreeMap<String, String>) -> Result<PathBuf, RemoteError> {
        if self.disks(Path::new(SESSIONS)).is_empty() {
            self.create_interface(&source.initiator_name)?;
            let portals = [&source.target_portal].into_iter().chain(&source.portals);
            at_all_portals(portals, |portal| self.log_in(&with_port(portal), source, secret))?;
        }

        let has_multipath = !source.portals.is_empty() && tools::require("multipath").is_ok();
        let started = Instant::now();
        while started.elapsed() < DEVICE_TIMEOUT {
            let disks = self.disks(Path::new(SESSIONS));
            let may_use_path = !has_multipath || started.elapsed() > MULTIPATH_TIMEOUT;
            let name = multipath_device(&disks)
                .or_else(|| disks.first().filter(|_| may_use_path)?.file_name().map(Into::into));
            if let Some(device) = name.map(|name| Path::new("/dev").join(name)).filter(|device| device.exists()) {
                // It may be one disk under two names, and two mounts would destroy its file system.
                if self.twins(Path::new(SESSIONS)).iter().any(|twin| is_busy(twin)) {
                    return Err(RemoteError::SameWwid(self.iqn.clone()));
                }
                return Ok(device);
            }
            std::thread::sleep(POLL_PAUSE);
        }
        Err(RemoteError::NoLun { iqn: self.iqn.clone(), lun: self.number })
    }

    fn create_interface(&self, initiator: &str) -> Result<(), ToolError> {
        let run = |args: &[&str]| iscsiadm(&[&["-m", "iface", "-I", &self.interface], args].concat());
        if !self.interface.starts_with(OWN_INTERFACE) {
            return Ok(());
        }
        let record = run(&[]).or_else(|_| run(&["-o", "new"]))?;
        if !initiator.is_empty() && !record.contains(initiator) {
            run(&["-o", "update", "-n", "iface.initiatorname", "-v", initiator])?;
        }
        Ok(())
    }

    fn log_in(&self, portal: &str, source: &IscsiSource, secret: &BTreeMap<String, String>) -> Result<(), ToolError> {
        let run = |args: &[&str]| self.on_node(&[&["-p", portal], args].concat());
        let set = |name: &str, value: &str| run(&["-o", "update", "-n", name, "-v", value]);

        run(&[]).or_else(|_| run(&["-o", "new"]))?;
        // After a reboot, the volume may belong to another node.
        set("node.startup", "manual")?;
        set("node.session.auth.authmethod", if source.chap_auth_session { "CHAP" } else { "None" })?;
        for key in CHAP_KEYS.into_iter().filter(|_| source.chap_auth_session) {
            if let Some(value) = secret.get(key).and_then(|value| value.lines().next()) {
                set(key, value)?;
            }
        }

        match run(&["--login"]) {
            Err(error) if error.exit_code() != Some(SESSION_EXISTS) => Err(error),
            // The session may be older than the LUN.
            _ if self.scan(Path::new(SESSIONS), portal) => Ok(()),
            _ => run(&["--rescan"]).map(drop),
        }
    }

    /// Looks for this LUN alone, and returns whether it could. A scan of all would bring back the disks that this node
    /// has released, and they would be stale when their numbers are given to other volumes.
    fn scan(&self, all: &Path, portal: &str) -> bool {
        let sessions = self.sessions(all).into_iter().filter(|session| portal_of(session).as_deref() == Some(portal));
        let mut hosts = sessions.flat_map(|session| entries(&session.join("device/../scsi_host")));
        hosts.any(|host| fs::write(host.join("scan"), format!("- - {}", self.number)).is_ok())
    }

    /// Removes the disks, so that no cached data outlives another node's use. Idempotent.
    pub(crate) fn remove_disks(&self) -> Result<(), RemoteError> {
        let disks = self.disks(Path::new(SESSIONS));
        if let Some(name) = multipath_device(&disks) {
            tools::run("multipath", &["-f".as_ref(), Path::new("/dev").join(name).as_os_str()], Some(TIMEOUT))?;
        }
        delete_unused(&disks, is_busy)
    }

    /// Ends the target's session at `portal`, or all, and removes their records with the passwords. Idempotent.
    pub(crate) fn log_out(&self, portal: Option<&str>) -> Result<(), ToolError> {
        let at: Vec<&str> = portal.into_iter().flat_map(|portal| ["-p", portal]).collect();
        let run = |args: &[&str]| self.on_node(&[at.as_slice(), args].concat());

        let has_session = self.connected_portals().iter().any(|it| portal.is_none_or(|portal| portal == it));
        if has_session {
            run(&["--logout"])?;
        }
        match run(&["-o", "delete"]) {
            Err(error) if has_session && error.exit_code() != Some(NO_RECORD) => Err(error),
            // Without a session, the program may never have been there.
            _ => Ok(()),
        }
    }

    fn on_node(&self, args: &[&str]) -> Result<String, ToolError> {
        iscsiadm(&[&["-m", "node", "-T", &self.iqn, "-I", &self.interface], args].concat())
    }

    /// Where the interface has a session with a target of this name, on whichever server.
    pub(crate) fn connected_portals(&self) -> Portals {
        self.sessions(Path::new(SESSIONS)).iter().filter_map(|session| portal_of(session)).collect()
    }

    /// The devices that look like this LUN, but are reached through other portals.
    fn twins(&self, all: &Path) -> Vec<PathBuf> {
        let wwid = |disk: &PathBuf| fs::read(disk.join("device/wwid")).ok();
        let Some(own) = self.disks(all).iter().find_map(wwid) else { return Vec::new() };

        let connected: Portals = self.sessions(all).iter().filter_map(|session| portal_of(session)).collect();
        let others = Self { portals: &connected - &self.portals, ..self.clone() }.disks(all);
        let twins = others.iter().filter(|disk| wwid(disk).as_ref() == Some(&own));
        twins.map(|disk| Path::new("/dev").join(name_of(disk))).collect()
    }

    fn sessions(&self, all: &Path) -> Vec<PathBuf> {
        let is = |session: &Path, file: &str, value: &str| {
            fs::read_to_string(session.join(file)).is_ok_and(|text| text.trim() == value)
        };
        entries(all).filter(|it| is(it, "targetname", &self.iqn) && is(it, "ifacename", &self.interface)).collect()
    }

    /// The directories in sysfs of the LUN's disk on each path.
    fn disks(&self, all: &Path) -> Vec<PathBuf> {
        let suffix = format!(":{}", self.number);
        let sessions = self.sessions(all).into_iter();
        let targets = sessions
            .filter(|session| portal_of(session).is_some_and(|portal| self.portals.contains(&portal)))
            .flat_map(|session| entries(&session.join("device")))
            .filter(|it| name_of(it).starts_with("target"));
        let luns = targets.flat_map(|target| entries(&target)).filter(|lun| name_of(lun).ends_with(&suffix));
        luns.flat_map(|lun| entries(&lun.join("block"))).collect()
    }
}

/// Succeeds if one login does. The others then get a second attempt, since nothing adds a path while the volume is used.
fn at_all_portals<P: Copy, E>(
    portals: impl Iterator<Item = P>,
    mut log_in: impl FnMut(P) -> Result<(), E>,
) -> Result<(), E> {
    let results: Vec<_> = portals.map(|portal| (portal, log_in(portal))).collect();
    let failed: Vec<P> = results.iter().filter(|(_, result)| result.is_err()).map(|(portal, _)| *portal).collect();
    results.into_iter().map(|(_, result)| result).reduce(Result::or).transpose()?;

    for portal in failed {
        let _ = log_in(portal);
    }
    Ok(())
}

/// Deletes all paths of a disk or none. The kernel would also delete one that is mounted, and lose what is not written.
fn delete_unused(disks: &[PathBuf], is_busy: impl Fn(&Path) -> bool) -> Result<(), RemoteError> {
    if let Some(device) = disks.iter().map(|disk| Path::new("/dev").join(name_of(disk))).find(|it| is_busy(it)) {
        return Err(RemoteError::Busy(device));
    }

    for path in disks.iter().map(|disk| disk.join("device/delete")) {
        fs::write(&path, "1").map_err(|source| RemoteError::Io { path, source })?;
    }
    Ok(())
}

fn iscsiadm(args: &[&str]) -> Result<String, ToolError> {
    tools::run("iscsiadm", args, Some(TIMEOUT))
}

/// The portal of the login. The current address differs from it for a host name, and after a redirection.
fn portal_of(session: &Path) -> Option<String> {
    let connection = entries(&session.join("device")).find_map(|it| entries(&it.join("iscsi_connection")).next())?;
    let address = fs::read_to_string(connection.join("persistent_address")).ok()?;
    let port = fs::read_to_string(connection.join("persistent_port")).ok()?;
    Some(skiff_base::address::join_host_port(address.trim(), port.trim()))
}

/// Whether the device is mounted, or a part of another.
fn is_busy(device: &Path) -> bool {
    rustix::fs::open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()).err() == Some(Errno::BUSY)
}

fn with_port(portal: &str) -> String {
    match portal.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]:3260"),
        Err(_) if portal.contains(':') => portal.to_owned(),
        Err(_) => format!("{portal}:3260"),
    }
}

/// The name of the device that multipathd has made of these disks.
fn multipath_device(disks: &[PathBuf]) -> Option<std::ffi::OsString> {
    let mut holders = disks.iter().flat_map(|disk| entries(&disk.join("holders")));
    let found = holders.find(|it| fs::read_to_string(it.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("mpath-")));
    found?.file_name().map(Into::into)
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_found_by_portal_target_interface_and_number() {
        let sys = tempfile::tempdir().unwrap();
        for (session, address, interface, lun, disk, wwid) in [
            (1, "nas", "default", 1, "sda", "naa.1"),
            (2, "nas", "skiff", 11, "sdb", "naa.2"),
            (2, "nas", "skiff", 1, "sdc", "naa.1"),
            (3, "other", "skiff", 1, "sdd", "naa.3"),
            (4, "fd00::1", "skiff", 1, "sde", "naa.1"),
        ] {
            let write = |path: &str, text: &str| {
                let path = sys.path().join(format!("session{session}/{path}"));
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{text}\n")).unwrap();
            };
            write(&format!("device/target2:0:0/2:0:0:{lun}/block/{disk}/device/wwid"), wwid);
            write("device/connection2:0/iscsi_connection/connection2:0/persistent_address", address);
            write("device/connection2:0/iscsi_connection/connection2:0/persistent_port", "3260");
            write("targetname", "iqn.2026-01.test:a");
            write("ifacename", interface);
        }

        let at = |portal: &str| {
            let iqn = "iqn.2026-01.test:a".into();
            Lun::of(&IscsiSource { iqn, target_portal: portal.into(), lun: 1, ..IscsiSource::default() }).unwrap()
        };
        let names = |disks: Vec<PathBuf>| disks.iter().map(|disk| name_of(disk)).collect::<Vec<_>>().join(" ");
        let portals = ["nas", "other:3260", "fd00::1", "nas:3261"];
        assert_eq!(portals.map(|portal| names(at(portal).disks(sys.path()))), ["sdc", "sdd", "sde", ""]);
        assert_eq!(portals.map(|portal| names(at(portal).twins(sys.path()))), ["sde", "", "sdc", ""]);
    }

    #[test]
    fn names_cannot_leave_the_records_of_iscsiadm() {
        for iqn in ["iqn.2026-01.test:../../etc", "iqn.2026-01.test:a\nnode.startup = automatic"] {
            assert!(Lun::of(&IscsiSource { iqn: iqn.into(), ..IscsiSource::default() }).is_err(), "{iqn}");
        }
        assert_eq!(
            ["nas", "nas:1", "fd00::1", "[fd00::1]:1"].map(with_port),
            ["nas:3260", "nas:1", "[fd00::1]:3260", "[fd00::1]:1"]
        );
    }

    #[test]
    fn a_disk_in_use_keeps_all_its_paths() {
        let sys = tempfile::tempdir().unwrap();
        let disks = ["sda", "sdb"].map(|name| sys.path().join(name));
        for disk in &disks {
            fs::create_dir_all(disk.join("device")).unwrap();
        }
        let deleted = || disks.iter().filter(|disk| disk.join("device/delete").exists()).count();

        assert!(matches!(delete_unused(&disks, |device| device.ends_with("sdb")), Err(RemoteError::Busy(_))));
        assert_eq!(deleted(), 0);

        delete_unused(&disks, |_| false).unwrap();
        assert_eq!(deleted(), 2);
    }

    #[test]
    fn a_missing_path_is_tried_again_if_another_works() {
        let attempts = |working: &str| {
            let mut tried = String::new();
            let result = at_all_portals(["a", "b"].into_iter(), |portal| {
                tried += portal;
                if working.contains(portal) { Ok(()) } else { Err(()) }
            });
            format!("{tried} {}", result.is_ok())
        };
        assert_eq!(["ab", "b", ""].map(attempts), ["ab true", "aba true", "ab false"]);
    }

    #[test]
    fn a_session_is_scanned_only_for_the_wanted_lun() {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        let connection = "host3/session1/connection1:0/iscsi_connection/connection1:0";
        for (dir, file, text) in [
            (connection, "persistent_address", "nas"),
            (connection, "persistent_port", "3260"),
            ("host3/scsi_host/host3", "scan", ""),
            ("class/session1", "targetname", "iqn.2026-01.test:a"),
            ("class/session1", "ifacename", "skiff"),
        ] {
            fs::create_dir_all(at(dir)).unwrap();
            fs::write(at(dir).join(file), text).unwrap();
        }
        std::os::unix::fs::symlink(at("host3/session1"), at("class/session1/device")).unwrap();
        let lun = Lun::of(&IscsiSource { iqn: "iqn.2026-01.test:a".into(), lun: 7, ..IscsiSource::default() }).unwrap();

        assert!(!lun.scan(&at("class"), "other:3260"));
        assert!(lun.scan(&at("class"), "nas:3260"));
        assert_eq!(fs::read_to_string(at("host3/scsi_host/host3/scan")).unwrap(), "- - 7");
    }
}
