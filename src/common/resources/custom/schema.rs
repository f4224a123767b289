//! The schema of one version of a custom resource, compiled on first use.
//!
//! Clusters have hundreds of definitions and use a few at a time. A compiled schema takes ten times the memory of
//! its text, so a [`Resource`](crate::Resource) starts with the text, which it shares with the store.

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use skiff_object::schema::custom::{Props, types_of};
use skiff_object::schema::{NodeId, Schema, Types};

pub struct CustomSchema {
    /// The stored definition.
    definition: Bytes,
    version: String,
    /// Changes whenever the schema does.
    pub stamp: String,
    compiled: OnceLock<Compiled>,
    was_used: AtomicBool,
}

struct Compiled {
    props: Props,
    types: Types,
    root: NodeId,
    has_rules: bool,
    has_defaults: bool,
}

/// The fields of a definition that contain its schemas.
#[derive(Deserialize)]
struct Definition<'d> {
    #[serde(borrow)]
    spec: Spec<'d>,
}

#[derive(Deserialize)]
struct Spec<'d> {
    #[serde(borrow)]
    versions: Vec<Version<'d>>,
}

#[derive(Deserialize)]
struct Version<'d> {
    #[serde(borrow)]
    name: Cow<'d, str>,
    #[serde(borrow)]
    schema: Option<Validation<'d>>,
}

#[derive(Deserialize)]
struct Validation<'d> {
    #[serde(borrow, rename = "openAPIV3Schema")]
    schema: Option<&'d RawValue>,
}

impl CustomSchema {
    pub fn new(definition: Bytes, version: &str, stamp: String) -> Self {
        let version = version.to_owned();
        Self { definition, version, stamp, compiled: OnceLock::new(), was_used: AtomicBool::new(false) }
    }

    /// The schema as JSON, as in the definition; `null` if there is none.
    pub fn source(&self) -> &str {
        let definition = serde_json::from_slice::<Definition<'_>>(&self.definition).ok();
        let versions = definition.map(|definition| definition.spec.versions).unwrap_or_default();
        let version = versions.into_iter().find(|version| version.name == self.version);
        version.and_then(|version| version.schema?.schema).map_or("null", RawValue::get)
    }

    /// For pruning, defaults and validation.
    pub fn props(&self) -> &Props {
        &self.compiled().props
    }

    /// For patches and field management.
    pub fn types(&self) -> Schema<'_> {
        let compiled = self.compiled();
        Schema { types: &compiled.types, id: compiled.root }
    }

    /// Whether the schema has CEL rules.
    pub(crate) fn has_rules(&self) -> bool {
        self.compiled().has_rules
    }

    pub fn has_defaults(&self) -> bool {
        self.compiled().has_defaults
    }

    /// Whether the schema is compiled and was not used since the last call.
    pub fn is_idle(&self) -> bool {
        self.compiled.get().is_some() && !self.was_used.swap(false, Ordering::Relaxed)
    }

    fn compiled(&self) -> &Compiled {
        self.was_used.store(true, Ordering::Relaxed);
        self.compiled.get_or_init(|| {
            let props: Props = serde_json::from_str(self.source()).unwrap_or_default();
            let (types, root) = types_of(&props);
            Compiled {
                has_rules: props.any(&|schema| !schema.validations.is_empty()),
                has_defaults: props.any(&|schema| schema.default.is_some()),
                props,
                types,
                root,
            }
        })
    }
}

impl fmt::Debug for CustomSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CustomSchema({})", self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_is_compiled_at_first_use_and_then_idle_unless_used_again() {
        let text = r#"{"spec":{"versions":[{"name":"v1beta1"},{"name":"v1","schema":{"openAPIV3Schema":
            {"type":"object","properties":{"a":{"type":"integer","default":1}}}}}]}}"#;
        let schema = CustomSchema::new(text.into(), "v1", String::new());
        assert!(schema.source().starts_with(r#"{"type":"object""#) && !schema.is_idle());
        assert!(schema.has_defaults() && !schema.has_rules() && schema.types().child("a").is_some());
        assert_eq!([schema.is_idle(), schema.is_idle()], [false, true]);
        assert_eq!(CustomSchema::new(text.into(), "v1beta1", String::new()).source(), "null");
    }
}
