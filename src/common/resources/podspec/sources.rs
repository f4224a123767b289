//! Validation of the volume sources that pods and PersistentVolumes share.

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::names;

/// Validates that these fields are set.
pub(crate) fn need(source: &Field, fields: &[&str], errors: &mut FieldErrors) {
    for field in fields {
        source.child(field).nonempty(errors, "");
    }
}

/// Validates a GCE or AWS disk; `name` is the field with its identifier.
pub(crate) fn check_disk(source: &Field, name: &str, errors: &mut FieldErrors) {
    need(source, &[name], errors);
    let partition = source.child("partition");
    if !(0..=255).contains(&partition.int().unwrap_or(0)) {
        partition.invalid(errors, "must be between 1 and 255, inclusive");
    }
}

/// `volume` is the name of a pod's volume or of a PersistentVolume.
pub(crate) fn check_iscsi(source: &Field, volume: &str, of_pod: bool, errors: &mut FieldErrors) {
    const TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                            iscsi.initiatorName is specified.";
    let other_start =
        if of_pod { "must be valid format starting with iqn, eui, or naa" } else { "must be valid format" };
    need(source, &["targetPortal"], errors);
    let (portal, name) = (source.text("targetPortal"), source.child("iqn"));
    let initiator = source.child("initiatorName");
    if !of_pod && initiator.exists() && volume.len() + 1 + portal.len() > 64 {
        errors.invalid(source.path_to("targetportal"), portal, TOO_LONG);
    }
    match name.str() {
        "" => name.required(errors, ""),
        text if !has_known_start(text) => name.invalid_text(errors, other_start),
        text if !is_iscsi_name(text) => name.invalid_text(errors, "must be valid format"),
        _ => (),
    }
    let lun = source.child("lun");
    lun.number_format(errors, names::in_range(lun.int().unwrap_or(0), 0, 255));
    let secret = source.child("secretRef");
    let authenticates = source.child("chapAuthDiscovery").flag() || source.child("chapAuthSession").flag();
    if authenticates && !secret.exists() {
        secret.required(errors, "");
    }
    if !of_pod && secret.exists() {
        need(&secret, &["name"], errors);
    }
    if initiator.exists() {
        let initiator = Field::new(initiator.value, source.path_to("initiatorname"));
        if !has_known_start(initiator.str()) {
            initiator.invalid_text(errors, other_start);
        } else if !is_iscsi_name(initiator.str()) {
            initiator.invalid_text(errors, "must be valid format");
        }
    }
}

fn has_known_start(name: &str) -> bool {
    ["iqn", "eui", "naa"].iter().any(|start| name.starts_with(start))
}

fn is_iscsi_name(name: &str) -> bool {
    let is_id = |len: usize| {
        let mut rest = name[3..].chars();
        rest.next().is_some() && rest.as_str().len() == len && rest.all(|c| c.is_ascii_alphanumeric())
    };
    match &name[..3] {
        "iqn" => name.match_indices("iqn.").any(|(at, start)| is_qualified(&name[at + start.len()..])),
        "eui" => is_id(16),
        _ => is_id(32),
    }
}

/// `YYYY-MM.authority:name`
fn is_qualified(rest: &str) -> bool {
    let Some((date, rest)) = rest.split_at_checked(8) else { return false };
    let dated =
        date.bytes().zip(*b"dddd-dd.").all(|(c, form)| if form == b'd' { c.is_ascii_digit() } else { c == form });
    let Some((authority, own)) = rest.split_once(':') else { return false };
    let is_authority =
        !authority.is_empty() && authority.bytes().all(|c| c.is_ascii_alphanumeric() || b"-.".contains(&c));
    dated && is_authority && !own.is_empty() && !own.contains(|c: char| ",;*&$|".contains(c) || c.is_ascii_whitespace())
}

pub(crate) fn check_flocker(source: &Field, errors: &mut FieldErrors) {
    let (name, uuid) = (source.child("datasetName"), source.child("datasetUUID"));
    if name.is_empty() && uuid.is_empty() {
        source.required(errors, "one of datasetName and datasetUUID is required");
    }
    if !name.is_empty() && !uuid.is_empty() {
        let detail = "datasetName and datasetUUID can not be specified simultaneously";
        errors.invalid(&*source.path, "resource", detail);
    }
    if name.str().contains('/') {
        name.invalid_text(errors, "must not contain '/'");
    }
}

pub(crate) fn check_quobyte(source: &Field, errors: &mut FieldErrors) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let registry = source.child("registry");
    let is_pair =
        |pair: &str| pair.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    if registry.is_empty() {
        registry.required(errors, PAIRS);
    } else if source.child("tenant").len() >= 65 {
        source.child("tenant").required(errors, "must be a UUID and may not exceed a length of 64 characters");
    } else {
        registry.str().split(',').filter(|pair| !is_pair(pair)).for_each(|_| registry.invalid_text(errors, PAIRS));
    }
    need(source, &["volume"], errors);
}

pub(crate) fn check_fc(source: &Field, errors: &mut FieldErrors) {
    let (names_, ids) = (source.child("targetWWNs"), source.child("wwids"));
    if names_.is_empty() && ids.is_empty() {
        names_.required(errors, "must specify either targetWWNs or wwids, but not both");
    }
    if names_.is_empty() {
        return;
    }
    if !ids.is_empty() {
        names_.invalid(errors, "targetWWNs and wwids can not be specified simultaneously");
    }
    let lun = source.child("lun");
    match lun.int() {
        None => lun.required(errors, "lun is required if targetWWNs is specified"),
        Some(number) => lun.number_format(errors, names::in_range(number, 0, 255)),
    }
}

pub(crate) fn check_flex(source: &Field, errors: &mut FieldErrors) {
    need(source, &["driver"], errors);
    for (key, option) in source.child("options").entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            errors.invalid(&*option.path, key, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

pub(crate) fn check_azure_disk(source: &Field, errors: &mut FieldErrors) {
    need(source, &["diskName", "diskURI"], errors);
    let one_of = |field: &str, supported: &[&str], errors: &mut FieldErrors| {
        source.child(field).optional_one_of(errors, supported);
    };
    one_of("cachingMode", &["None", "ReadOnly", "ReadWrite"], errors);
    one_of("kind", &["Dedicated", "Managed", "Shared"], errors);
    let (uri, kind) = (source.child("diskURI"), source.child("kind"));
    let (start, form) = match kind.str() {
        "Managed" => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => ("https://", "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"),
    };
    if kind.exists() && !uri.str().starts_with(start) {
        uri.not_supported(errors, &[form]);
    }
}

/// `secret` lists the required fields of `secretRef`.
pub(crate) fn check_storage_os(source: &Field, secret: &[&str], errors: &mut FieldErrors) {
    let (name, namespace) = (source.child("volumeName"), source.child("volumeNamespace"));
    name.required_format(errors, names::is_dns1123_label);
    namespace.format_unless_empty(errors, names::is_dns1123_label);
    if source.has("secretRef") {
        need(&source.child("secretRef"), secret, errors);
    }
}

/// Like [`check_storage_os`], for a Cinder volume.
pub(crate) fn check_cinder(source: &Field, secret: &[&str], errors: &mut FieldErrors) {
    need(source, &["volumeID"], errors);
    if source.has("secretRef") {
        need(&source.child("secretRef"), secret, errors);
    }
}

/// Validates the name of a CSI driver.
pub(crate) fn check_driver_name(driver: &Field, errors: &mut FieldErrors) {
    if driver.is_empty() {
        return driver.required(errors, "");
    }
    driver.max_bytes(errors, 63);
    driver.format(errors, names::is_dns1123_subdomain(&driver.str().to_lowercase()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iscsi_names_have_one_of_three_forms() {
        for name in [
            "iqn.2001-04.com.example:storage.kube.sys1.xyz",
            "eui.0123456789abcdef",
            "naa.0123456789abcdef0123456789abcdef",
        ] {
            assert!(is_iscsi_name(name), "{name}");
        }
        for name in [
            "iqn.2001-04.com.example",
            "iqn.2001-4.com.example:x",
            "iqn.2001-04.com.example:a b",
            "eui.1",
            "naa.1",
            "iqn",
        ] {
            assert!(!is_iscsi_name(name), "{name}");
        }
    }
}
