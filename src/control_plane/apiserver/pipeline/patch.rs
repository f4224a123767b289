//! PATCH, including server-side apply.
//!
//! A patch applies to the version in the path: the stored object is converted, patched, decoded like a request body,
//! and converted back. Apply also creates a missing object.

use bytes::Bytes;

use super::Api;
use super::decode::{Strictness, warnings_of};
use super::fields::{VersionsOf, keep_scale_times};
use super::metadata;
use super::parts::{Part, reset_fields};
use super::resolved_request::ResolvedRequest;
use crate::{audit, encode};
use skiff_object::codec::{json, yaml};
use skiff_object::patch::{self, FieldManager, Patched};
use skiff_object::schema::{Schema, builtin, decode, decode_untyped, fill};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Answer, Body, FieldErrors, Gvk, PatchKind, Status};

impl Api {
    pub(crate) async fn patch(&self, mut resolved: ResolvedRequest, part: Part) -> Result<Answer, Status> {
        let (kind, bytes) = take_patch(&mut resolved)?;
        if kind == PatchKind::Apply {
            return self.apply(resolved, part, bytes).await;
        }
        if (kind, part) == (PatchKind::Merge, Part::Main)
            && let Some(answer) = self.renew_node_lease(&resolved, &bytes).await?
        {
            return Ok(answer);
        }
        self.change(resolved, part, |api, resolved, old| api.patched(resolved, kind, &bytes, old)).await
    }

    /// Applies a patch to the stored tree.
    fn patched(
        &self,
        resolved: &mut ResolvedRequest,
        kind: PatchKind,
        bytes: &[u8],
        old: &Tree,
    ) -> Result<Tree, Status> {
        let schema = resolved.version().schema.clone();
        let schema = schema.of(builtin()).ok_or_else(|| Status::internal("the resource has no schema"))?;
        let live = encode::in_version(old, &resolved.resource, &resolved.version().name).into_owned();
        let patched = apply_patch(kind, live, bytes, schema)?;
        let rules = resolved.resource.rules.clone();
        if let Some(custom) = rules.custom() {
            let tree = self.settle_custom(resolved, custom, patched.tree, patched.strict_errors)?;
            return settle(resolved, tree);
        }
        let mut tree = self.decode_patched(resolved, kind, bytes, patched, schema)?;
        resolved.default(&mut tree);
        settle(resolved, encode::in_storage(tree, &resolved.resource))
    }

    /// Decodes a patched object, handling unknown and duplicate fields according to `fieldValidation`.
    pub(crate) fn decode_patched(
        &self,
        resolved: &mut ResolvedRequest,
        kind: PatchKind,
        patch: &[u8],
        patched: Patched,
        schema: Schema<'_>,
    ) -> Result<Tree, Status> {
        let text = json::to_json(&patched.tree, Some(schema));
        let shown = || match kind {
            PatchKind::Strategic => patch::strategic::show_patch(patch),
            _ => patch::show_patched(kind, &patched.tree, patch, schema),
        };
        let decoded = decode(&text, schema).map_err(|error| invalid_patch(shown(), &error.to_string()))?;
        let mut strict_errors = patched.strict_errors;
        strict_errors.extend(decoded.strict_errors);
        match Strictness::of(resolved) {
            Strictness::Strict if !strict_errors.is_empty() => {
                return Err(invalid_patch(shown(), &format!("strict decoding error: {}", strict_errors.join(", "))));
            }
            Strictness::Warn => resolved.warnings.extend(strict_errors.iter().flat_map(|message| warnings_of(message))),
            _ => (),
        }
        let mut tree = decoded.tree;
        fill(&mut tree, schema);
        Ok(tree)
    }

    async fn apply(&self, mut resolved: ResolvedRequest, part: Part, bytes: Bytes) -> Result<Answer, Status> {
        let config = read_config(&bytes)?;
        resolved.tracks_fields = false;
        let merge = |api: &Self, resolved: &mut ResolvedRequest, old: &Tree| {
            let tree = api.applied(resolved, part, &config, Some(old))?;
            check_repeated(resolved, &bytes)?;
            settle(resolved, tree)
        };
        if part != Part::Main {
            return self.change(resolved, part, merge).await;
        }
        let outcome =
            self.change_or_create(&mut resolved, merge, |resolved| self.applied_anew(resolved, &config, &bytes)).await;
        resolved.answer(outcome)
    }

    /// The object that an apply creates. `config` is parsed from `bytes`.
    fn applied_anew(&self, resolved: &mut ResolvedRequest, config: &Tree, bytes: &[u8]) -> Result<Tree, Status> {
        let mut tree = self.applied(resolved, Part::Main, config, None)?;
        check_repeated(resolved, bytes)?;
        tree.unset("metadata.resourceVersion"); // no stored version to compare with

        let uid = tree.text("metadata.uid");
        if !uid.is_empty() {
            let why =
                format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
            return Err(Status::conflict(&resolved.resource.name, resolved.name(), why));
        }
        settle(resolved, tree)
    }

    /// Merges an apply configuration into the stored tree, if there is one.
    fn applied(
        &self,
        resolved: &mut ResolvedRequest,
        part: Part,
        config: &Tree,
        old: Option<&Tree>,
    ) -> Result<Tree, Status> {
        let schema = resolved.version().schema.clone();
        let schema = schema.of(builtin()).ok_or_else(|| Status::internal("the resource has no schema"))?;
        let version = resolved.version().name.clone();
        let live = old.map(|old| encode::in_version(old, &resolved.resource, &version).into_owned());
        let applied = {
            let (kind, reset) = (resolved.gvk(), reset_fields(resolved, part));
            let versions = VersionsOf { resource: &resolved.resource, kind: &resolved.resource.kind };
            let fields = FieldManager {
                kind: &kind,
                subresource: &resolved.call.target.subresource,
                reset: &reset,
                versions: &versions,
                now: self.now(),
            };
            let force = resolved.call.options.force.unwrap_or(false);
            fields.apply(live.as_ref(), config, &resolved.call.options.field_manager, force)?
        };
        let mut tree = applied.object;
        tree.set("kind", resolved.resource.kind.as_ref());
        tree.set("apiVersion", resolved.api_version());
        let rules = resolved.resource.rules.clone();
        if let Some(custom) = rules.custom() {
            return self.settle_custom(resolved, custom, tree, Vec::new());
        }
        let text = json::to_json(&tree, Some(schema));
        let mut tree = decode(&text, schema).map_err(|error| Status::bad_request(error.to_string()))?.tree;
        fill(&mut tree, schema);
        resolved.default(&mut tree);
        Ok(encode::in_storage(tree, &resolved.resource))
    }

    /// Applies a patch to a Scale.
    pub(crate) fn patched_scale(
        &self,
        resolved: &mut ResolvedRequest,
        kind: PatchKind,
        bytes: &[u8],
        scale: Tree,
    ) -> Result<Tree, Status> {
        let schema = builtin().kind("autoscaling/v1", "Scale");
        let schema = schema.ok_or_else(|| Status::internal("Scale has no schema"))?;
        let patched = match kind {
            // Only the replica count can be applied. The other fields are preconditions.
            PatchKind::Apply => Patched { tree: overlay(scale, &read_config(bytes)?), strict_errors: Vec::new() },
            kind => apply_patch(kind, scale, bytes, schema)?,
        };
        self.decode_patched(resolved, kind, bytes, patched, schema)
    }

    /// The managed fields of `old` after an apply to its Scale. Fails if another manager owns the count at `replicas`.
    pub(crate) fn owners_after_scaling(
        &self,
        resolved: &mut ResolvedRequest,
        bytes: &[u8],
        old: &Tree,
        replicas: &str,
    ) -> Result<Option<Tree>, Status> {
        let mut config = Tree::Object(Default::default());
        for path in ["apiVersion", "kind", "metadata.name"] {
            metadata::copy_path(&mut config, old, path);
        }
        if let Some(count) = read_config(bytes)?.int("spec.replicas") {
            config.set(replicas, count);
        }

        let mut applied = self.applied(resolved, Part::Main, &config, Some(old))?;
        keep_scale_times(old, &mut applied);
        Ok(applied.unset("metadata.managedFields"))
    }
}

/// The patch in a call's body.
pub(crate) fn take_patch(resolved: &mut ResolvedRequest) -> Result<(PatchKind, Bytes), Status> {
    match std::mem::take(&mut resolved.call.body) {
        Body::Patch(kind, bytes) => {
            audit::patch(&bytes);
            Ok((kind, bytes))
        }
        _ => Err(Status::bad_request("the body is not a patch")),
    }
}

fn apply_patch(kind: PatchKind, live: Tree, bytes: &[u8], schema: Schema<'_>) -> Result<Patched, Status> {
    match kind {
        PatchKind::Json => patch::json::apply(live, bytes),
        PatchKind::Merge => patch::merge::apply(live, bytes),
        PatchKind::Strategic => patch::strategic::apply(live, bytes, schema),
        PatchKind::Apply => Err(Status::internal("an apply patch is not supported here")),
    }
}

fn overlay(mut scale: Tree, config: &Tree) -> Tree {
    for path in ["spec.replicas", "metadata.name", "metadata.namespace", "metadata.uid", "metadata.resourceVersion"] {
        if let Some(value) = config.at(path).filter(|value| !value.is_null()) {
            scale.set(path, value.clone());
        }
    }
    scale
}

/// Checks that the patched object is still the one that the path names.
fn settle(resolved: &ResolvedRequest, mut tree: Tree) -> Result<Tree, Status> {
    metadata::match_namespace(&mut tree, resolved.namespace())?;
    metadata::match_name(&mut tree, resolved.name(), false)?;
    Ok(tree)
}

/// Reports duplicate keys in an apply configuration according to `fieldValidation`.
fn check_repeated(resolved: &mut ResolvedRequest, bytes: &[u8]) -> Result<(), Status> {
    let strictness = Strictness::of(resolved);
    let repeated = if strictness == Strictness::Ignore { Vec::new() } else { yaml::repeated_keys(bytes) };
    if repeated.is_empty() {
        return Ok(());
    }
    let message = format!("error converting YAML to JSON: yaml: unmarshal errors:\n  {}", repeated.join("\n  "));
    if strictness == Strictness::Strict {
        return Err(Status::bad_request(format!("error strict decoding YAML: {message}")));
    }
    resolved.warnings.extend(warnings_of(&message));
    Ok(())
}

/// Parses an apply configuration.
fn read_config(bytes: &[u8]) -> Result<Tree, Status> {
    let bad = |why: String| Status::bad_request(format!("error decoding YAML: {why}"));
    let text = yaml::to_json(bytes).map_err(|error| bad(error.to_string()))?;
    let tree = decode_untyped(&text).map_err(|error| bad(error.to_string()))?.tree;
    match tree {
        Tree::Object(_) => Ok(tree),
        other => {
            let word = match other {
                Tree::Array(_) => "array",
                Tree::String(_) => "string",
                Tree::Bool(_) => "bool",
                Tree::Number(_) => "number",
                _ => return Ok(Tree::Object(Default::default())),
            };
            Err(bad(format!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {word} into Go value of type map[string]interface {{}}"
            )))
        }
    }
}

fn invalid_patch(shown: String, why: &str) -> Status {
    let mut errors = FieldErrors::default();
    errors.invalid("patch", shown, why);
    errors.into_status(&Gvk::default(), "")
}
