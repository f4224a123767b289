//! Resources of storage.k8s.io.

pub mod csi_driver;
pub(crate) mod csi_node;
pub(crate) mod csi_storage_capacity;
pub(crate) mod storage_class;
pub(crate) mod volume_attachment;
pub(crate) mod volume_attributes_class;

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::names;

/// Validates the name of a provisioner, ignoring case.
fn check_provisioner(name: &Field, errors: &mut FieldErrors) {
    if name.is_empty() {
        return name.required(errors, "");
    }
    let lower = name.str().to_lowercase();
    for message in names::is_qualified_name(&lower) {
        errors.invalid(&*name.path, &*lower, message);
    }
}

/// Validates the parameters of a provisioner: at most 512, and 256 KiB in total.
fn check_parameters(parameters: &Field, may_be_empty: bool, errors: &mut FieldErrors) {
    const COUNT_MAX: usize = 512;
    const BYTES_MAX: usize = 256 << 10;
    if parameters.len() > COUNT_MAX {
        return errors.too_long(&*parameters.path, COUNT_MAX);
    }
    let mut bytes = 0;
    for (key, value) in parameters.entries() {
        if key.is_empty() {
            errors.invalid(&*parameters.path, key, "field can not be empty.");
        }
        bytes += key.len() + value.len();
    }
    if bytes > BYTES_MAX {
        errors.too_long(&*parameters.path, BYTES_MAX);
    }
    if parameters.is_empty() && !may_be_empty {
        parameters.required(errors, "must contain at least one key/value pair");
    }
}
