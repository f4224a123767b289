//! Reads what `drbdsetup` prints for DRBD 8.4. A state that is not understood is an error, and never a healthy one.

use std::collections::BTreeMap;

use crate::local::{Device, Disk, Link, Replication, Role};
use crate::record::{AttachmentId, CopyId, LinkId};

const NAME_PREFIX: &str = "skiff-";
const LINK_DIGITS: usize = 16;

/// The fields of one resource in the output of `drbdsetup events2 --now --statistics`, by `OBJECT.FIELD`.
#[derive(Debug)]
pub struct Status<'a> {
    pub name: &'a str,
    attachment: AttachmentId,
    fields: BTreeMap<(&'a str, &'a str), &'a str>,
}

/// The output of `drbdsetup show` for one resource.
#[derive(Clone, Copy)]
pub struct Settings<'a>(pub &'a str);

/// The figures of a resource, on which no decision of the protocol rests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    pub bytes: u64,
    /// This much differs from the peer.
    pub differing_bytes: u64,
    /// This counts the writes since the disk was attached.
    pub written_bytes: u64,
    pub is_comparing: bool,
    pub has_complete_disks: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("drbdsetup reports {field} as {value:?}, which skiff does not understand")]
pub struct UnknownState {
    field: &'static str,
    value: String,
}

/// The name of an attachment's resource.
pub fn resource_name(copy: CopyId, attachment: AttachmentId) -> String {
    format!("{}{:016x}", name_prefix(copy), attachment.0)
}

/// DRBD takes 63 characters, which leaves 47 for the volume's `key`.
pub fn shared_secret(link: LinkId, key: &str) -> String {
    format!("{:0LINK_DIGITS$x}{key:.47}", link.0)
}

/// The minor numbers of all resources in `events`, also those of other users.
pub fn minors(events: &str) -> impl Iterator<Item = u32> {
    fields(events).filter(|field| field.key == "minor").filter_map(|field| field.value.parse().ok())
}

impl<'a> Status<'a> {
    /// Returns `None` if the copy has no resource.
    pub fn find(events: &'a str, copy: CopyId) -> Option<Self> {
        let prefix = name_prefix(copy);
        let name = fields(events).map(|field| field.resource).find(|name| name.starts_with(&prefix))?;
        let attachment = AttachmentId(u64::from_str_radix(&name[prefix.len()..], 16).ok()?);

        let own = fields(events).filter(|field| field.resource == name);
        Some(Self { name, attachment, fields: own.map(|it| ((it.object, it.key), it.value)).collect() })
    }

    /// A resource has none if its creation was interrupted.
    pub fn minor(&self) -> Option<u32> {
        self.field("device", "minor").parse().ok()
    }

    /// Whether the kernel has let go of the disk, which comes some time after its failure.
    pub fn is_diskless(&self) -> bool {
        matches!(self.field("device", "disk"), "Diskless" | "")
    }

    pub fn device(&self, settings: Settings<'_>) -> Result<Device, UnknownState> {
        let role = match self.field("resource", "role") {
            "Primary" => Role::Primary,
            "Secondary" => Role::Secondary,
            other => return Err(unknown("the role", other)),
        };
        let disk = self.disk()?;
        Ok(Device {
            attachment: self.attachment,
            role,
            disk,
            is_armed: settings.value("fencing") == Some("resource-and-stonith"),
            is_suspended: self.field("resource", "suspended") != "no",
            link: self.link(disk, settings)?,
        })
    }

    pub fn figures(&self) -> Figures {
        // DRBD counts in KiB, and leaves out the figures of a resource without a disk or a link.
        let bytes = |object, key| self.field(object, key).parse::<u64>().unwrap_or(0).saturating_mul(1024);
        Figures {
            bytes: bytes("device", "size"),
            differing_bytes: bytes("peer-device", "out-of-sync"),
            written_bytes: bytes("device", "written"),
            is_comparing: matches!(self.field("peer-device", "replication"), "VerifyS" | "VerifyT"),
            has_complete_disks: [self.field("device", "disk"), self.field("peer-device", "peer-disk")]
                == ["UpToDate"; 2],
        }
    }

    fn disk(&self) -> Result<Disk, UnknownState> {
        // After a failed flush, DRBD keeps the disk but stops flushing it.
        if self.field("resource", "write-ordering") != "flush" {
            return Ok(Disk::Failed);
        }
        match self.field("device", "disk") {
            "" | "Diskless" | "Failed" | "Detaching" => Ok(Disk::Failed),
            "Inconsistent" => Ok(Disk::Inconsistent),
            "Outdated" => Ok(Disk::Outdated),
            "Consistent" => Ok(Disk::Consistent),
            "UpToDate" => Ok(Disk::UpToDate),
            other => Err(unknown("the disk", other)),
        }
    }

    fn link(&self, disk: Disk, settings: Settings<'_>) -> Result<Link, UnknownState> {
        let connection = self.field("connection", "connection");
        // The settings are read later, and DRBD may have given the link up meanwhile.
        if matches!(connection, "StandAlone" | "") || settings.addresses().is_none() {
            return Ok(Link::StandAlone);
        }

        let digits = settings.value("shared-secret").and_then(|secret| secret.get(..LINK_DIGITS));
        let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let id = LinkId(id.ok_or_else(|| unknown("the shared secret", "(hidden)"))?);

        let is_equal = disk == Disk::UpToDate
            && self.field("peer-device", "peer-disk") == "UpToDate"
            && self.field("peer-device", "out-of-sync") == "0";
        let replication = match self.field("peer-device", "replication") {
            // DRBD also calls the link connected before the copies are compared.
            "Off" | "" => return Ok(Link::Connecting(id)),
            "Established" | "VerifyS" | "VerifyT" if is_equal => Replication::InSync,
            "Established" | "VerifyS" | "VerifyT" => Replication::Degraded,
            "WFBitMapS" if self.field("peer-device", "peer-disk") != "Inconsistent" => return Ok(Link::Connecting(id)),
            "StartingSyncS" | "WFBitMapS" | "SyncSource" | "PausedSyncS" => Replication::Source,
            "StartingSyncT" | "WFBitMapT" | "WFSyncUUID" | "SyncTarget" | "PausedSyncT" => Replication::Target,
            other => return Err(unknown("the replication", other)),
        };
        Ok(Link::Connected(id, replication))
    }

    fn field(&self, object: &'static str, key: &'static str) -> &'a str {
        self.fields.get(&(object, key)).copied().unwrap_or_default()
    }
}

impl<'a> Settings<'a> {
    /// The addresses that name the connection, this node's first.
    pub fn addresses(self) -> Option<[String; 2]> {
        let of_host = |section: &str| {
            let (family, address) = Self(self.0.split_once(section)?.1).value("address")?.split_once(' ')?;
            Some(format!("{family}:{address}"))
        };
        let remote = of_host("_remote_host")?;
        Some([of_host("_this_host")?, remote])
    }

    /// The block device that has the data.
    pub fn disk(self) -> Option<&'a str> {
        self.value("disk")
    }

    fn value(self, name: &str) -> Option<&'a str> {
        let mut statements = self.0.lines().filter_map(|line| line.trim().split_once(';')?.0.split_once([' ', '\t']));
        statements.find(|(key, _)| *key == name).map(|(_, value)| value.trim().trim_matches('"'))
    }
}

struct Field<'a> {
    resource: &'a str,
    object: &'a str,
    key: &'a str,
    value: &'a str,
}

/// Each line is `exists OBJECT name:RESOURCE KEY:VALUE...`.
fn fields(events: &str) -> impl Iterator<Item = Field<'_>> {
    let of_lines = events.lines().filter_map(|line| {
        let mut words = line.strip_prefix("exists ")?.split(' ');
        let object = words.next()?;
        let resource = words.next()?.strip_prefix("name:")?;
        Some(words.filter_map(|word| word.split_once(':')).map(move |(key, value)| Field {
            resource,
            object,
            key,
            value,
        }))
    });
    of_lines.flatten()
}

fn name_prefix(copy: CopyId) -> String {
    format!("{NAME_PREFIX}{:016x}-", copy.0)
}

fn unknown(field: &'static str, value: &str) -> UnknownState {
    UnknownState { field, value: value.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// drbd-utils 9.22 has printed these on Linux 6.12.
    const EVENTS: &str = "\
exists resource name:other role:Secondary suspended:no write-ordering:drain
exists device name:other volume:0 minor:0 disk:Diskless size:0
exists resource name:NAME role:Primary suspended:no write-ordering:flush
exists connection name:NAME peer-node-id:0 conn-name:peer connection:Connected role:Secondary congested:no
exists device name:NAME volume:0 minor:7 disk:UpToDate size:16384 read:0 written:0 al-suspended:no blocked:no
exists peer-device name:NAME peer-node-id:0 conn-name:peer volume:0 replication:Established peer-disk:UpToDate out-of-sync:0
exists -";
    const SETTINGS: Settings<'_> = Settings(
        "resource NAME {
    net {
        ping-int        \t3; # seconds
        shared-secret   \t\"000000000000002a0707\";
    }
    _remote_host {
        address\t\t\tipv6 [fd00::2]:7701;
    }
    _this_host {
        address\t\t\tipv6 [fd00::1]:7700;
        volume 0 {
            disk {
                fencing         \tresource-and-stonith;
            }
        }
    }
}",
    );

    fn device_with(old: &str, new: &str) -> Result<Device, UnknownState> {
        let events = EVENTS.replace(old, new).replace("NAME", &resource_name(CopyId(1), AttachmentId(2)));
        Status::find(&events, CopyId(1)).unwrap().device(SETTINGS)
    }

    #[test]
    fn a_resource_is_found_among_those_of_other_users() {
        let link = Link::Connected(LinkId(42), Replication::InSync);
        let (attachment, role, disk) = (AttachmentId(2), Role::Primary, Disk::UpToDate);
        assert_eq!(
            device_with("-\n", ""),
            Ok(Device { attachment, role, disk, is_armed: true, is_suspended: false, link })
        );

        let events = EVENTS.replace("NAME", &resource_name(CopyId(1), attachment));
        assert_eq!(Status::find(&events, CopyId(1)).unwrap().device(Settings("")).unwrap().link, Link::StandAlone);

        assert!(Status::find(EVENTS, CopyId(1)).is_none());
        assert!(minors(EVENTS).eq([0, 7]));
        assert_eq!(SETTINGS.addresses().unwrap(), ["ipv6:[fd00::1]:7700", "ipv6:[fd00::2]:7701"]);
        assert!(shared_secret(LinkId(42), "0707").starts_with("000000000000002a0707"));
    }

    #[test]
    fn copies_count_as_equal_only_if_nothing_says_otherwise() {
        for (old, new) in [
            ("out-of-sync:0", "out-of-sync:4"),
            (" out-of-sync:0", ""),
            ("peer-disk:UpToDate", "peer-disk:Diskless"),
            ("write-ordering:flush", "write-ordering:drain"),
        ] {
            assert_eq!(
                device_with(old, new).unwrap().link,
                Link::Connected(LinkId(42), Replication::Degraded),
                "{new}"
            );
        }
        assert_eq!(device_with("Established", "Ahead"), Err(unknown("the replication", "Ahead")));
    }
}
