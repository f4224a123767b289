//! Parsing and validation of IP addresses and CIDRs, with upstream's error messages.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use skiff_object::field::FieldErrors;

use super::check::Field;

/// Parses an address like older versions of Go: octets may have leading zeros.
pub fn parse_sloppy(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let octets: Vec<u8> = text.split('.').map(octet).collect::<Option<_>>()?;
    <[u8; 4]>::try_from(octets).ok().map(|octets| IpAddr::V4(Ipv4Addr::from(octets)))
}

fn octet(text: &str) -> Option<u8> {
    let digits = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    digits
        .then(|| text.trim_start_matches('0'))
        .and_then(|rest| if rest.is_empty() { Some(0) } else { rest.parse().ok() })
}

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some())
}

/// Validates an address in a field with legacy rules: no leading zeros or IPv4-mapped IPv6 addresses.
pub(crate) fn check_legacy(place: &Field, errors: &mut FieldErrors) -> Option<IpAddr> {
    let text = place.str();
    let Some(address) = parse_sloppy(text) else {
        place.invalid_text(errors, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)");
        return None;
    };
    if text.parse::<IpAddr>().is_err() {
        place.invalid_text(errors, "must not have leading 0s");
    }
    if is_mapped(address) {
        place.invalid_text(errors, "must not be an IPv4-mapped IPv6 address");
    }
    Some(address)
}

/// Validates an address in canonical form.
pub(crate) fn check_strict(place: &Field, errors: &mut FieldErrors) -> Option<IpAddr> {
    let before = errors.count();
    let address = check_legacy(place, errors)?;
    if errors.count() == before && address.to_string() != place.str() {
        place.invalid_text(errors, format!("must be in canonical form (\"{address}\")"));
    }
    Some(address)
}

/// Parses a CIDR; octets may have leading zeros.
pub(crate) fn parse_network_sloppy(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let plain = !length.is_empty() && length.len() <= 3 && length.bytes().all(|c| c.is_ascii_digit());
    IpNet::new(parse_sloppy(address)?, plain.then(|| length.parse().ok())??).ok()
}

/// Validates a CIDR in a field with legacy rules.
pub(crate) fn check_network_legacy(place: &Field, errors: &mut FieldErrors) -> Option<IpNet> {
    let text = place.str();
    let Some(network) = parse_network_sloppy(text) else {
        place.invalid_text(errors, "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)");
        return None;
    };
    let (address, length) = text.split_once('/').unwrap_or_default();
    if address.parse::<IpAddr>().is_err() || (length.len() > 1 && length.starts_with('0')) {
        place.invalid_text(errors, "must not have leading 0s in IP or prefix length");
    } else if is_mapped(network.addr()) {
        place.invalid_text(errors, "must not have an IPv4-mapped IPv6 address");
    }
    if network.addr() != network.network() {
        place.invalid_text(errors, "must not have bits set beyond the prefix length");
    }
    Some(network)
}

/// Validates a CIDR in canonical form.
pub(crate) fn check_network_strict(place: &Field, errors: &mut FieldErrors) -> Option<IpNet> {
    let before = errors.count();
    let network = check_network_legacy(place, errors)?;
    if errors.count() == before && network.to_string() != place.str() {
        place.invalid_text(errors, format!("must be in canonical form (\"{network}\")"));
    }
    Some(network)
}

/// Validates an endpoint address: not unspecified, loopback or link-local.
pub(crate) fn check_reachable(place: &Field, errors: &mut FieldErrors) {
    let Some(address) = parse_sloppy(place.str()) else {
        return place.invalid_text(errors, "must be a valid IP address");
    };
    let (link_local, link_local_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.segments()[0] & 0xffc0 == 0xfe80, v6.segments()[0] & 0xff0f == 0xff02),
    };
    if address.is_unspecified() {
        place.invalid_text(errors, format!("may not be unspecified ({})", place.str()));
    }
    if address.is_loopback() {
        place.invalid_text(errors, "may not be in the loopback range (127.0.0.0/8, ::1/128)");
    }
    if link_local {
        place.invalid_text(errors, "may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    }
    if link_local_multicast {
        place.invalid_text(errors, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
}

/// Whether the addresses include both families.
pub(crate) fn is_dual_stack(addresses: &[IpAddr]) -> bool {
    addresses.iter().any(IpAddr::is_ipv4) && addresses.iter().any(IpAddr::is_ipv6)
}

/// The warning about an address that is not in canonical form.
pub fn warning(place: &Field) -> Option<String> {
    let (path, text) = (&place.path, place.str());
    let address = parse_sloppy(text)?;
    match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(v6)) if v6.to_ipv4_mapped().is_none() => (v6.to_string() != text)
            .then(|| format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format (\"{v6}\")")),
        Ok(IpAddr::V4(_)) => None,
        _ => {
            let plain = address.to_canonical();
            Some(format!("{path}: non-standard IP address {text:?} is invalid: use \"{plain}\""))
        }
    }
}

/// Like [`warning`], for a CIDR.
pub(crate) fn network_warnings(place: &Field) -> Vec<String> {
    let (path, text) = (&place.path, place.str());
    let Some(network) = parse_network_sloppy(text) else { return Vec::new() };
    let (plain, address) = (network.trunc(), network.addr().to_canonical());
    let mut warnings = Vec::new();
    if network.addr() != network.network() {
        let single = format!("{address}/{}", network.max_prefix_len());
        warnings.push(format!(
            "{path}: CIDR value {text:?} is ambiguous in this context (should be \"{plain}\" or {single:?}?)"
        ));
    }
    let is_standard = text.parse::<IpNet>().is_ok()
        && !text.split_once('/').is_some_and(|(_, length)| length.len() > 1 && length.starts_with('0'));
    if !is_standard || is_mapped(network.addr()) {
        warnings.push(format!("{path}: non-standard CIDR value {text:?} is invalid: use \"{plain}\""));
    }
    if warnings.is_empty() && network.addr().is_ipv6() && network.to_string() != text {
        let advice = "should be in RFC 5952 canonical format";
        warnings.push(format!("{path}: IPv6 CIDR value {text:?} {advice} (\"{network}\")"));
    }
    warnings
}
