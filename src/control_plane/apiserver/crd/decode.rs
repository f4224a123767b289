//! Decodes custom objects: parses untyped JSON, then applies the CRD's schema.

use crate::pipeline::Api;
use crate::pipeline::decode::{accept, cannot_be_handled, json_of, type_meta};
use crate::pipeline::resolved_request::ResolvedRequest;
use skiff_object::schema::custom::settle;
use skiff_object::schema::{Decoded, decode_untyped};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Gvk, Status};
use skiff_resources::custom::CustomRules;

impl Api {
    /// Decodes the body in the request's version: pruned, defaulted and with normalized metadata.
    pub(crate) fn decode_custom(&self, resolved: &mut ResolvedRequest, rules: &CustomRules) -> Result<Tree, Status> {
        let bytes = json_of(std::mem::take(&mut resolved.call.body))?;
        let expected = resolved.gvk();
        let unrecognized = |why: &str| {
            let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(1024)]);
            Status::bad_request(format!(
                "the object provided is unrecognized (must be of type {}): {why} ({shown})",
                expected.kind
            ))
        };
        let meta = type_meta(&bytes)
            .map_err(|why| unrecognized(&format!("couldn't get version/kind; json parse error: {why}")))?;
        let api_version = if meta.api_version.is_empty() { expected.api_version() } else { meta.api_version };
        if api_version != expected.api_version() {
            return Err(Status::bad_request(format!(
                "the API version in the data ({api_version}) does not match the expected API version ({})",
                expected.api_version()
            )));
        }
        let kind = if meta.kind.is_empty() { expected.kind.to_string() } else { meta.kind };
        let gvk = Gvk::of(&api_version, &kind);
        let decoded = decode_untyped(&bytes).map_err(|error| cannot_be_handled(&expected, &gvk, &error.to_string()))?;
        let mut tree = decoded.tree;
        if !tree.is_object() {
            return Err(unrecognized("the object is not a map"));
        }
        tree.set("apiVersion", api_version);
        tree.set("kind", kind);
        self.settle_custom(resolved, rules, tree, decoded.strict_errors).inspect(crate::audit::request)
    }

    /// Prunes and defaults a custom object in the request's version. Unknown fields are reported according to
    /// `fieldValidation`.
    pub(crate) fn settle_custom(
        &self,
        resolved: &mut ResolvedRequest,
        rules: &CustomRules,
        mut tree: Tree,
        mut strict_errors: Vec<String>,
    ) -> Result<Tree, Status> {
        let expected = resolved.gvk();
        if tree.text("kind") != expected.kind {
            let mut errors = skiff_object::FieldErrors::default();
            errors.invalid("kind", tree.text("kind"), format!("must be {}", expected.kind));
            return Err(errors.into_status(&expected, tree.text("metadata.name")));
        }
        let Some(version) = rules.version(&expected.api_version()) else { return Ok(tree) };
        let settled = settle(&mut tree, version.schema.props())
            .map_err(|error| cannot_be_handled(&expected, &expected, &error.to_string()))?;
        strict_errors.extend(settled.strict_errors);
        accept(resolved, &expected, Decoded { tree, strict_errors })
    }
}
