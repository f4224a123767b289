//! The syntax of `--host-device`. Pure.

use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use super::{HostDevice, PREFIX};
use crate::devices::plugins::is_extended_resource;

const SHARES_MAX: u16 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// Of a node, a link to one, or a directory of nodes. Its last part may have one `*`.
    Path(PathBuf),
    /// IDs in lower case, as sysfs has them.
    Usb { vendor: String, product: String, serial: Option<String> },
}

impl FromStr for HostDevice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected =
            "expected NAME=/dev/PATH or NAME=usb:VENDOR:PRODUCT[:SERIAL], then ,as=/dev/PATH or ,shared=COUNT";
        let mut parts = text.split(',').map(str::trim);
        let (name, selector) = parts.next().and_then(|first| first.split_once('=')).ok_or(expected)?;
        let resource = if name.contains('/') { name.to_owned() } else { format!("{PREFIX}{name}") };
        if !is_extended_resource(&resource) {
            return Err("expected a name such as zigbee or example.com/zigbee");
        }

        let mut device = Self { resource, selector: parse_selector(selector).ok_or(expected)?, alias: None, shares: 1 };
        for option in parts {
            match option.split_once('=').ok_or(expected)? {
                ("as", path) if is_device_path(path) => device.alias = Some(path.into()),
                ("shared", count) => {
                    let count = count.parse().ok().filter(|count| (1..=SHARES_MAX).contains(count));
                    device.shares = count.ok_or("expected shared=COUNT with 1 to 1000 containers")?;
                }
                _ => return Err(expected),
            }
        }
        Ok(device)
    }
}

fn parse_selector(text: &str) -> Option<Selector> {
    let Some(ids) = text.get(..4).filter(|start| start.eq_ignore_ascii_case("usb:")).and(text.get(4..)) else {
        let (dirs, name) = text.trim_end_matches('/').rsplit_once('/')?;
        let is_valid = is_device_path(text) && !dirs.contains('*') && name.matches('*').count() <= 1;
        return is_valid.then(|| Selector::Path(Path::new(text).components().collect()));
    };

    let mut parts = ids.splitn(3, ':');
    let mut id =
        || parts.next().filter(|id| id.len() == 4 && u16::from_str_radix(id, 16).is_ok()).map(str::to_ascii_lowercase);
    Some(Selector::Usb { vendor: id()?, product: id()?, serial: parts.next().map(str::to_owned) })
}

/// Below `/dev`, which as a whole would have every disk.
fn is_device_path(text: &str) -> bool {
    let rest = Path::new(text).strip_prefix("/dev").unwrap_or(Path::new(""));
    rest != Path::new("") && rest.components().all(|part| matches!(part, Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_named_by_path_or_usb_id() {
        let stick: HostDevice = "zigbee=USB:10C4:ea60:A:1, as=/dev/ttyUSB0".parse().unwrap();
        let selector = Selector::Usb { vendor: "10c4".into(), product: "ea60".into(), serial: Some("A:1".into()) };
        assert_eq!((stick.resource.as_str(), stick.selector), ("devices.skiff.io/zigbee", selector));
        let gpu: HostDevice = "a.io/gpu=/dev/dri/,shared=4".parse().unwrap();
        assert_eq!(
            (gpu.resource.as_str(), gpu.selector, gpu.shares),
            ("a.io/gpu", Selector::Path("/dev/dri".into()), 4)
        );

        for wrong in [
            "a",
            "a=/dev",
            "a=/dev/../etc",
            "a=/etc/x",
            "a=/dev/*/x",
            "a b=/dev/x",
            "a=usb:1:2",
            "a=/dev/x,shared=0",
            "a=/dev/x,rw",
        ] {
            assert!(wrong.parse::<HostDevice>().is_err(), "{wrong}");
        }
    }
}
