//! Descriptions of types and fields, for `kubectl explain`.
//!
//! `build.rs` compresses them into the binary. They are unpacked for OpenAPI requests and freed when idle.

use std::collections::HashMap;
use std::io::Read as _;

use skiff_resources::descriptions::PACKED;

/// Provides the descriptions of `apiVersion`, `kind` and `metadata` for custom kinds and lists.
pub const ANY_KIND: &str = "api.core.v1.Pod";

/// The texts, unpacked.
#[derive(Default)]
pub struct Descriptions {
    texts: Vec<Box<str>>,
    /// Text indexes by type (without `io.k8s.`) and field. The empty field is the type itself.
    types: HashMap<Box<str>, HashMap<Box<str>, usize>>,
}

impl Descriptions {
    pub fn unpack() -> Self {
        let mut text = String::new();
        if let Err(error) = flate2::read::DeflateDecoder::new(PACKED).read_to_string(&mut text) {
            tracing::warn!(%error, "the embedded field descriptions are corrupt");
        }
        Self::read(&text)
    }

    fn read(text: &str) -> Self {
        let (texts, lines) = text.split_once('\u{1}').unwrap_or_default();
        let texts: Vec<Box<str>> = texts.split('\0').map(Box::from).collect();
        let mut types: HashMap<Box<str>, HashMap<Box<str>, usize>> = HashMap::new();
        let mut current = "";
        for line in lines.lines() {
            let Some((name, number)) = line.rsplit_once(' ') else { continue };
            let Ok(number) = number.parse() else { continue };
            let field = name.strip_prefix('\t');
            if field.is_none() {
                current = name;
            }
            types.entry(current.into()).or_default().insert(field.unwrap_or_default().into(), number);
        }
        Self { texts, types }
    }

    /// The description of a type.
    pub(crate) fn of_type(&self, name: &str) -> Option<&str> {
        self.find(name, "")
    }

    /// The description of a field.
    pub(crate) fn of_field(&self, name: &str, field: &str) -> Option<&str> {
        let is_common = name.ends_with("List") && matches!(field, "apiVersion" | "kind");
        self.find(name, field).or_else(|| is_common.then(|| self.find(ANY_KIND, field)).flatten())
    }

    fn find(&self, name: &str, field: &str) -> Option<&str> {
        let number = *self.types.get(name)?.get(field)?;
        self.texts.get(number).map(|text| &**text).filter(|text| !text.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::schema::{Shape, builtin};

    #[test]
    fn nearly_every_field_says_what_it_means() {
        let descriptions = Descriptions::unpack();
        let (mut told, mut silent, mut unknown) = (0, Vec::new(), 0);
        for (name, id) in &builtin().names {
            let Shape::Struct { fields, .. } = &builtin().node(*id).shape else { continue };
            // Lists, non-object options, and types that upstream does not serve by default.
            if descriptions.of_type(name).is_none() {
                unknown += 1;
                continue;
            }
            for field in fields {
                match descriptions.of_field(name, &field.name) {
                    Some(_) => told += 1,
                    None => silent.push(format!("{name}.{}", field.name)),
                }
            }
        }
        assert!(told > 2_500 && told > 50 * silent.len(), "{told} fields are told of, not so {silent:?}");
        assert!(unknown * 3 < builtin().names.len(), "{unknown} types are not in the table");
        let means = |name, field| descriptions.of_field(name, field).unwrap_or_default().to_owned();
        assert!(means("api.apps.v1.DeploymentSpec", "replicas").starts_with("Number of desired pods."));
        assert!(means("api.core.v1.ConfigMapList", "kind").starts_with("Kind is a string value"));
        // Custom resources borrow it.
        assert!(means("api.core.v1.Pod", "metadata").starts_with("Standard object's metadata."));
    }
}
