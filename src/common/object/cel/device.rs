//! The variable `device` of device selectors.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::kinds::semver;
use super::value::{Key, Value};
use crate::view::{Device, DeviceAttribute};

/// The type of `device.attributes` and `device.capacity`.
const BY_DOMAIN: &str = "kubernetes.DRADomains";

impl Value {
    pub fn device(driver: &str, device: &Device) -> Self {
        let attributes = device.attributes.iter().map(|(name, value)| (name, attribute(value)));
        let capacity = device.capacity.iter().map(|(name, it)| (name, Self::Quantity(it.value.as_str().into())));
        Self::map([
            ("driver", driver.into()),
            ("allowMultipleAllocations", Self::Bool(device.allow_multiple_allocations)),
            ("attributes", by_domain(driver, attributes)),
            ("capacity", by_domain(driver, capacity)),
        ])
    }

    /// What a missing key gives instead of an error: a domain without entries is an empty map.
    pub(super) fn default_entry(&self) -> Option<Self> {
        matches!(self, Self::Object(name, _) if &**name == BY_DOMAIN).then(|| Self::map([]))
    }
}

fn attribute(attribute: &DeviceAttribute) -> Value {
    let version = || Some(Value::Semver(Arc::new(semver(attribute.version.as_deref()?, false)?)));
    let plain = attribute.int.map(Value::Int).or(attribute.bool.map(Value::Bool));
    plain.or_else(|| attribute.string.as_deref().map(Value::from)).or_else(version).unwrap_or(Value::Null)
}

fn by_domain<'a>(driver: &'a str, entries: impl Iterator<Item = (&'a String, Value)>) -> Value {
    let mut domains: BTreeMap<&str, Vec<(&str, Value)>> = BTreeMap::new();
    for (name, value) in entries {
        let (domain, id) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((id, value));
    }
    let maps = domains.into_iter().map(|(domain, entries)| (Key::String(domain.into()), Value::map(entries)));
    Value::Object(BY_DOMAIN.into(), Arc::new(maps.collect()))
}
