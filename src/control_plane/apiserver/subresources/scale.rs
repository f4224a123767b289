//! `scale`: the replica count of a scalable resource, as an `autoscaling/v1` Scale.

use crate::admission::Attributes;
use crate::crd::CustomView;
use crate::pipeline::Api;
use crate::pipeline::metadata;
use crate::pipeline::parts::Part;
use crate::pipeline::patch::take_patch;
use crate::pipeline::resolved_request::{AdmittedAs, ResolvedRequest, no_such_method};
use crate::pipeline::update::replacement;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, from_tree, json};
use skiff_object::view::LabelSelector;
use skiff_object::{Answer, Gvk, PatchKind, Reply, Status, Verb};
use skiff_resources::ScalePaths;

const KIND: Gvk = Gvk::fixed("autoscaling", "v1", "Scale");
/// Where the Scale of an apply carries the new managed fields of its object, from [`change`] to [`admit`].
const OWNERS: &str = "metadata.managedFields";
/// Stands for the missing count of a custom object while its Scale is patched. A Scale without a count means 0.
const NO_COUNT: i64 = i32::MIN as i64;

pub async fn run(api: &Api, mut resolved: ResolvedRequest, paths: &ScalePaths) -> Result<Answer, Status> {
    let paths = paths.clone();
    match resolved.call.verb {
        Verb::Get => {
            let object = api.state().get(&resolved.key()).cloned().ok_or_else(|| resolved.not_found())?;
            let object = CustomView::of(&resolved).object(api, object).await?.tree();
            // An autoscaler would take a count of 0 for the wish to leave the object alone.
            if resolved.resource.is_custom && !object.has(&paths.replicas) {
                let path = &paths.replicas;
                return Err(Status::internal(format!("the spec replicas field \".{path}\" does not exist")));
            }
            Ok(Answer { reply: reply(&object, &paths), warnings: resolved.warnings })
        }
        Verb::Update => {
            let scale = api.decode_as(&mut resolved, "autoscaling/v1", "Scale")?;
            change(api, resolved, paths, None, move |resolved, current| replacement(resolved, &scale, &current)).await
        }
        Verb::Patch => {
            let (kind, bytes) = take_patch(&mut resolved)?;
            let applied = (kind == PatchKind::Apply).then_some(&bytes[..]);
            change(api, resolved, paths, applied, |resolved, scale| api.patched_scale(resolved, kind, &bytes, scale))
                .await
        }
        _ => Err(no_such_method()),
    }
}

/// Computes a new Scale from the current one and writes it to the object. `applied` is the body of a server-side apply.
async fn change<F>(
    api: &Api,
    mut resolved: ResolvedRequest,
    paths: ScalePaths,
    applied: Option<&[u8]>,
    mut make: F,
) -> Result<Answer, Status>
where
    F: FnMut(&mut ResolvedRequest, Tree) -> Result<Tree, Status>,
{
    resolved.admitted_as = AdmittedAs::Scale(Box::new(paths.clone()));
    resolved.tracks_fields = applied.is_none();
    let view = CustomView::of(&resolved);
    let answer = api
        .change(resolved, Part::Main, |_, resolved, old| {
            let lacks_count = resolved.resource.is_custom && !old.has(&paths.replicas);
            let mut current = scale_of(old, &paths);
            if lacks_count {
                current.set("spec.replicas", NO_COUNT);
            }

            let mut scale = make(resolved, current)?;
            if lacks_count && scale.int("spec.replicas") == Some(NO_COUNT) {
                let path = &paths.replicas;
                return Err(Status::bad_request(format!("the spec replicas field \".{path}\" cannot be empty")));
            }
            metadata::match_namespace(&mut scale, resolved.namespace())?;
            metadata::match_name(&mut scale, resolved.name(), false)?;

            scale.unset(OWNERS);
            if let Some(bytes) = applied
                && let Some(owners) = api.owners_after_scaling(resolved, bytes, old, &paths.replicas)?
            {
                scale.set(OWNERS, owners);
            }
            Ok(scale)
        })
        .await?;

    let changed = match answer.reply {
        Reply::Object { object, .. } => view.object(api, object).await?.tree(),
        Reply::Tree { tree, .. } => tree,
        other => return Ok(Answer { reply: other, warnings: answer.warnings }),
    };
    Ok(Answer { reply: reply(&changed, &paths), warnings: answer.warnings })
}

/// Runs mutating admission on a Scale, and returns the object `old` with the resulting replica count.
pub async fn admit(
    api: &Api,
    on: &Attributes<'_>,
    paths: &ScalePaths,
    mut scale: Tree,
    old: &Tree,
    warnings: &mut Vec<String>,
) -> Result<Tree, Status> {
    let owners = scale.unset(OWNERS);
    api.mutate(&on.with_old(&scale_of(old, paths)), &mut scale, warnings).await?;

    let replicas = scale.int("spec.replicas").unwrap_or(0);
    // A custom object's own validation reports this, with its own field path.
    if replicas < 0 && !on.resource.is_custom {
        let mut errors = FieldErrors::default();
        errors.invalid("spec.replicas", replicas, "must be greater than or equal to 0");
        return Err(errors.into_status(&KIND, on.name));
    }
    if let Some(why) = metadata::failed_uid_precondition(&scale, old) {
        return Err(Status::conflict(&on.resource.name, on.name, why));
    }

    let mut object = old.clone();
    object.set(&paths.replicas, replicas);
    if let Some(owners) = owners {
        object.set(OWNERS, owners);
    }
    // A Scale without a resource version updates unconditionally.
    if !scale.text("metadata.resourceVersion").is_empty() {
        object.set("metadata.resourceVersion", scale.text("metadata.resourceVersion"));
    }
    Ok(object)
}

/// Runs validating admission on the Scales of two states of an object.
pub async fn validate(
    api: &Api,
    on: &Attributes<'_>,
    paths: &ScalePaths,
    new: &Tree,
    old: &Tree,
    warnings: &mut Vec<String>,
) -> Result<(), Status> {
    api.validate(&on.with_old(&scale_of(old, paths)), Some(&scale_of(new, paths)), warnings).await
}

fn reply(object: &Tree, paths: &ScalePaths) -> Reply {
    Reply::Tree { tree: scale_of(object, paths), created: false }
}

/// The Scale of an object.
fn scale_of(object: &Tree, paths: &ScalePaths) -> Tree {
    let mut metadata = json!({});
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object.at(&format!("metadata.{field}")) {
            metadata[field] = value.clone();
        }
    }
    let mut scale = json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {}, "status": {"replicas": object.int(&paths.status_replicas).unwrap_or(0)},
    });
    if let Some(replicas) = object.int(&paths.replicas).filter(|replicas| *replicas != 0) {
        scale.set("spec.replicas", replicas);
    }
    let selector = selector_of(object, &paths.selector);
    if !selector.is_empty() {
        scale.set("status.selector", selector);
    }
    scale
}

/// Converts any form of an object's selector to the query syntax.
fn selector_of(object: &Tree, path: &str) -> String {
    match object.at(path) {
        Some(Tree::String(text)) => text.clone(),
        Some(tree @ Tree::Object(map)) if map.contains_key("matchLabels") || map.contains_key("matchExpressions") => {
            from_tree::<LabelSelector>(tree).unwrap_or_default().to_query()
        }
        Some(Tree::Object(map)) => {
            let pairs = map.iter().map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
            pairs.collect::<Vec<_>>().join(",")
        }
        _ => String::new(),
    }
}
