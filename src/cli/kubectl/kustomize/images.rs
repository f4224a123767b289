//! `images`: changes the names, tags and digests of images.

use super::field_spec::FieldSpec;
use super::resource::Resource;
use crate::prelude::*;
use skiff_object::regexp::Regexp;

pub const FIELDS: &str = "name newName newTag digest tagSuffix";

/// `entry` has the [`FIELDS`]. Its name is a regular expression.
pub fn set(entry: &Tree, specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
    let pattern = format!(r"^{}(:[\w.{{}}-]*)?(@sha256:[\w.{{}}-]*)?$", entry.text("name"));
    let pattern = Regexp::new(&pattern).map_err(|error| anyhow!("images: name {}: {error}", entry["name"]))?;
    let update = |field: &mut Tree| {
        if let Some(image) = field.as_str().filter(|image| pattern.is_match(image)) {
            *field = changed(image, entry).into();
        }
    };

    // A definition only describes containers.
    for resource in resources.iter_mut().filter(|resource| resource.object.kind() != "CustomResourceDefinition") {
        visit_containers(&mut resource.object, &update);
        for spec in specs {
            spec.visit(&mut resource.object, &mut |field| {
                update(field);
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Finds lists of containers at any depth, so also those of custom resources.
fn visit_containers(value: &mut Tree, update: &dyn Fn(&mut Tree)) {
    for list in ["containers", "initContainers"] {
        value.items_mut(list).iter_mut().filter_map(|container| container.get_mut("image")).for_each(update);
    }
    match value {
        Tree::Array(items) => items.iter_mut().for_each(|item| visit_containers(item, update)),
        Tree::Object(map) => map.values_mut().for_each(|item| visit_containers(item, update)),
        _ => (),
    }
}

fn changed(image: &str, entry: &Tree) -> String {
    let (tagged, digest) = image.split_once('@').unwrap_or((image, ""));
    // A colon before a slash is that of the registry's port.
    let (name, tag) = tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((tagged, ""));

    let (tag, digest) = match (entry.text("newTag"), entry.text("digest"), entry.text("tagSuffix")) {
        ("", "", "") => (tag.to_owned(), digest),
        ("", "", suffix) => (format!("{tag}{suffix}"), ""),
        (tag, digest, _) => (tag.to_owned(), digest),
    };
    let part = |separator: &str, text: &str| if text.is_empty() { String::new() } else { format!("{separator}{text}") };
    format!("{}{}{}", or(entry.text("newName"), name), part(":", &tag), part("@", digest))
}
