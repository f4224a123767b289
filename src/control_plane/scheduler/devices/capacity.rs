//! How much of a device's capacity a request takes.

use std::collections::BTreeMap;

use skiff_object::Quantity;
use skiff_object::view::{Amounts, CapacityRange, Device, DeviceCapacity};

/// The API has validated it.
pub fn quantity(text: &str) -> Quantity {
    Quantity::parse(text).unwrap_or(Quantity::ZERO)
}

/// An amount for each capacity of the device. `None` if it cannot serve the request even while it is unused.
pub fn consumed<'d>(device: &'d Device, requests: &Amounts) -> Option<BTreeMap<&'d str, Quantity>> {
    if !requests.keys().all(|name| device.capacity.contains_key(name)) {
        return None;
    }
    let each = device.capacity.iter().map(|(name, capacity)| {
        let amount = by_policy(capacity, requests.get(name).map(quantity))?;
        (amount <= quantity(&capacity.value)).then_some((name.as_str(), amount))
    });
    each.collect()
}

/// Rounds up to what the driver allows. Without a request or a default, that is everything.
fn by_policy(capacity: &DeviceCapacity, requested: Option<Quantity>) -> Option<Quantity> {
    let policy = &capacity.request_policy;
    let Some(requested) = requested else {
        return Some(quantity(policy.default.as_ref().unwrap_or(&capacity.value)));
    };
    match &policy.valid_range {
        Some(range) => in_range(range, requested),
        None if policy.valid_values.is_empty() => Some(requested),
        None => policy.valid_values.iter().map(|value| quantity(value)).filter(|value| *value >= requested).min(),
    }
}

fn in_range(range: &CapacityRange, requested: Quantity) -> Option<Quantity> {
    let min = quantity(&range.min);
    let step = range.step.as_deref().and_then(|step| u64::try_from(quantity(step).value()).ok());
    let amount = match step {
        Some(step) if requested > min => {
            let above = requested.value().abs_diff(min.value()).checked_next_multiple_of(step)?;
            Quantity::from_bytes(min.value().checked_add_unsigned(above)?)
        }
        _ => requested.max(min),
    };
    range.max.as_deref().is_none_or(|max| amount <= quantity(max)).then_some(amount)
}
