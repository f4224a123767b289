//! Parses objects as kustomize does: with the booleans of YAML 1.2, where `yes`, `no`, `on` and `off` are strings.

use super::resource::Resource;
use crate::manifests;
use crate::prelude::*;

const FORMER_BOOLEANS: [&str; 6] = ["y", "n", "yes", "no", "on", "off"];

pub fn resources(text: &str, source: &str) -> Result<Vec<Resource>> {
    let documents = parse(text).with_context(|| format!("error parsing {source}"))?;
    let objects = manifests::flatten(documents, source)?;
    if let Some(nameless) = objects.iter().find(|object| object.name().is_empty()) {
        bail!("{source}: a {} has no metadata.name", nameless.kind());
    }
    Ok(objects.into_iter().map(Resource::new).collect())
}

/// The documents that are not empty.
pub fn parse(text: &str) -> Result<Vec<Tree>> {
    let mut documents = manifests::parse_with_strings(text, &FORMER_BOOLEANS)?;
    documents.retain(|document| *document != json!({}));
    Ok(documents)
}
