//! What a built-in admission plugin implements.

use skiff_object::Status;
use skiff_object::tree::Tree;

use super::attributes::Attributes;

/// An admission plugin.
pub(super) trait Plugin: Sync {
    /// Mutates the object, or rejects it early.
    fn admit(&self, _on: &Attributes<'_>, _object: &mut Tree, _warnings: &mut Vec<String>) -> Result<(), Status> {
        Ok(())
    }

    /// Validates the complete object. `object` is `None` for a deletion.
    fn validate(
        &self,
        _on: &Attributes<'_>,
        _object: Option<&Tree>,
        _warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        Ok(())
    }
}
