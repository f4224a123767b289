//! What a built-in admission plugin implements.

use skiff_object::Status;
use skiff_object::tree::Tree;

use super::attributes::Attributes;

/// An admission plugin.
#[allow(unused_variables)]
pub(super) trait Plugin: Sync {
    /// Mutates the object, or rejects it early.
    fn admit(&self, on: &Attributes<'_>, object: &mut Tree, warnings: &mut Vec<String>) -> Result<(), Status> {
        Ok(())
    }

    /// Validates the complete object. `object` is `None` for a deletion.
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, warnings: &mut Vec<String>) -> Result<(), Status> {
        Ok(())
    }
}
