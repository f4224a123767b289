//! Presents stored custom objects in a request's version, with the current defaults.
//!
//! A stored object may have an old version or predate a default. Other objects are passed through without re-encoding.

use std::sync::Arc;

use crate::encode;
use crate::pipeline::Api;
use crate::pipeline::resolved_request::ResolvedRequest;
use crate::pipeline::select::{Selection, field_value};
use skiff_object::pick::pick;
use skiff_object::schema::custom::settle;
use skiff_object::selector::FieldTerm;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Answer, Event, List, Object, ObjectRef, Reply, Status};
use skiff_resources::Resource;
use skiff_resources::custom::CustomSchema;

/// The conversion, defaulting and filtering for one call.
#[derive(Clone)]
pub struct CustomView {
    resource: Arc<Resource>,
    api_version: String,
    /// The field selector terms on custom fields.
    fields: Vec<FieldTerm>,
}

impl CustomView {
    pub fn of(resolved: &ResolvedRequest) -> Self {
        Self {
            fields: Selection::custom_fields(resolved),
            ..Self::new(resolved.resource.clone(), resolved.api_version())
        }
    }

    pub fn new(resource: Arc<Resource>, api_version: String) -> Self {
        Self { resource, api_version, fields: Vec::new() }
    }

    /// Whether stored objects can be returned unchanged.
    fn is_plain(&self) -> bool {
        !self.resource.is_custom
    }

    pub async fn answer(&self, api: &Api, answer: Answer) -> Result<Answer, Status> {
        let reply = match answer.reply {
            Reply::Object { object, created } => Reply::Object { object: self.object(api, object).await?, created },
            Reply::List(list) => Reply::List(List { items: self.selected(api, list.items).await?, ..list }),
            Reply::Accepted(reply) => {
                let answer = Answer { reply: *reply, warnings: Vec::new() };
                Reply::Accepted(Box::new(Box::pin(self.answer(api, answer)).await?.reply))
            }
            other => other,
        };
        Ok(Answer { reply, ..answer })
    }

    /// Converts a watch event. Returns `None` if the selector excludes it.
    pub async fn event(&self, api: &Api, event: Event) -> Result<Option<Event>, Status> {
        Ok(match event {
            Event::Added(object) => {
                Some(self.object(api, object).await?).filter(|it| self.selects(it)).map(Event::Added)
            }
            Event::Modified { object, previous } if self.fields.is_empty() => {
                Some(Event::Modified { object: self.object(api, object).await?, previous })
            }
            Event::Modified { object, previous } => {
                let object = self.object(api, object).await?;
                let before = self.object(api, previous.clone()).await?;
                match (self.selects(&object), self.selects(&before)) {
                    (true, true) => Some(Event::Modified { object, previous }),
                    (true, false) => Some(Event::Added(object)),
                    (false, true) => Some(Event::Deleted(before.at_revision(object.revision()))),
                    (false, false) => None,
                }
            }
            Event::Deleted(object) => {
                Some(self.object(api, object).await?).filter(|it| self.selects(it)).map(Event::Deleted)
            }
            other @ (Event::Bookmark { .. } | Event::Patched(_)) => Some(other),
        })
    }

    /// Filters the objects by the field selector.
    pub async fn selected(&self, api: &Api, objects: Vec<ObjectRef>) -> Result<Vec<ObjectRef>, Status> {
        let mut objects = self.objects(api, objects).await?;
        objects.retain(|object| self.selects(object));
        Ok(objects)
    }

    fn selects(&self, object: &ObjectRef) -> bool {
        if self.fields.is_empty() {
            return true;
        }
        let at = |path: &str| pick(&object.bytes(), path);
        self.fields.iter().all(|term| (field_value(&self.resource, &at, &term.field) == term.value) != term.negated)
    }

    pub async fn object(&self, api: &Api, object: ObjectRef) -> Result<ObjectRef, Status> {
        if self.is_plain() {
            return Ok(object);
        }
        let shown = self.objects(api, vec![object]).await?;
        shown.into_iter().next().ok_or_else(|| Status::internal("conversion returned no object"))
    }

    /// The current schema of that version, if it has defaults. The schema may change during a watch.
    fn defaults(&self, api: &Api) -> Option<Arc<CustomSchema>> {
        let resource = api.registry.find_any(&self.resource.group, &self.resource.plural)?;
        let version = resource.rules.custom()?.version(&self.api_version)?;
        Some(version.schema.clone()).filter(|schema| schema.has_defaults())
    }

    async fn objects(&self, api: &Api, objects: Vec<ObjectRef>) -> Result<Vec<ObjectRef>, Status> {
        if objects.is_empty() {
            return Ok(objects);
        }
        let defaults = self.defaults(api);
        let versions: Vec<String> = objects.iter().map(stored_version).collect();
        let foreign: Vec<usize> = (0..objects.len()).filter(|at| versions[*at] != self.api_version).collect();
        if foreign.is_empty() && defaults.is_none() {
            return Ok(objects);
        }
        let trees = foreign.iter().map(|at| objects[*at].tree()).collect();
        let mut converted = api.convert(&self.resource, trees, &self.api_version).await?.into_iter();
        let mut shown = Vec::with_capacity(objects.len());
        for (object, version) in objects.into_iter().zip(versions) {
            let tree = match version == self.api_version {
                true => object.tree(),
                false => converted.next().ok_or_else(|| Status::internal("conversion returned too few objects"))?,
            };
            shown.push(self.settled(&object, tree, defaults.as_deref())?);
        }
        Ok(shown)
    }

    /// Applies defaults. Returns the stored object if it already has them.
    fn settled(
        &self,
        object: &ObjectRef,
        mut tree: Tree,
        defaults: Option<&CustomSchema>,
    ) -> Result<ObjectRef, Status> {
        if let Some(schema) = defaults {
            let before = tree.clone();
            // An object whose defaults are too large is shown without them, so that it can be listed and deleted.
            if settle(&mut tree, schema.props()).is_err() {
                tree = before.clone();
            }
            if tree == before && tree.text("apiVersion") == stored_version(object) {
                return Ok(object.clone());
            }
        }
        let payload = encode::payload(&tree, &self.resource)?;
        Ok(Object::spliced(object.key().clone(), object.revision(), &payload.bytes, payload.revision_at))
    }
}

/// The `apiVersion` that an object is stored with.
fn stored_version(object: &ObjectRef) -> String {
    #[derive(serde::Deserialize, Default)]
    #[serde(default, rename_all = "camelCase")]
    struct Envelope {
        api_version: String,
    }
    serde_json::from_slice::<Envelope>(&object.bytes()).map(|envelope| envelope.api_version).unwrap_or_default()
}
