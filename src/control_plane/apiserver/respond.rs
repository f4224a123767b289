//! Encodes responses in the negotiated format.
//!
//! Objects stored in the request's version and encoding are sent unchanged. Others are encoded from their stored JSON,
//! one at a time, as the connection needs them. Only another version of an object is made from a tree.

use std::borrow::Cow;
use std::num::NonZeroU8;
use std::sync::Arc;

use bytes::Bytes;

use skiff_object::codec::json::to_json;
use skiff_object::codec::protobuf::{self, Writer};
use skiff_object::pick::{self, Fields, pick};
use skiff_object::schema::{Schema, builtin};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Encoding, List, ObjectRef, Reply, Status, Timestamp};
use skiff_resources::column::Columns;
use skiff_resources::table::{self, Rows};
use skiff_resources::{Resource, ResourceVersion};

use super::body::{self, Body, GZIP_BYTES_MIN, Generated, Parts};
use super::encode;
use super::listing::{Framing, Outline};
use super::negotiate::{Format, Shape, no_such_shape};
use super::request::RequestLine;

/// The `includeObject` option of a Table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    #[default]
    Metadata,
    Object,
    None,
}

/// How one request's objects are written.
#[derive(Clone)]
pub struct View {
    pub resource: Arc<Resource>,
    /// The version of the request.
    pub version: String,
    pub format: Format,
    pub include: Include,
    /// Whether to compress large bodies.
    pub gzip: bool,
    pub now: Timestamp,
}

/// A body with its status code.
pub struct EncodedResponse {
    pub code: u16,
    pub content_type: String,
    pub gzip: bool,
    pub body: Body,
}

impl View {
    /// Reads the options of the chosen shape.
    pub(crate) fn include(line: &RequestLine, format: Format) -> Result<Include, Status> {
        if format.shape != Shape::Table {
            return Ok(Include::default());
        }
        Ok(match line.param("includeObject").unwrap_or_default() {
            "" | "Metadata" => Include::Metadata,
            "Object" => Include::Object,
            "None" => Include::None,
            other => {
                return Err(Status::bad_request(format!(
                    "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', 'None', or empty"
                )));
            }
        })
    }

    /// Writes a successful reply.
    pub fn reply(&self, reply: Reply) -> Result<EncodedResponse, Status> {
        match reply {
            Reply::Object { object, created } => Ok(self.written(code(created), self.one(&object)?)),
            Reply::Tree { tree, created } => Ok(self.written(code(created), self.one_tree(&tree)?)),
            Reply::Success(tree) => {
                let code = tree.int("code").and_then(|code| u16::try_from(code).ok()).unwrap_or(200);
                Ok(self.written(code, encode::status(&tree, self.format)))
            }
            Reply::List(list) => self.list(list),
            Reply::Accepted(reply) => Ok(EncodedResponse { code: 202, ..self.reply(*reply)? }),
        }
    }

    /// A reply as the client sees it, independent of the encoding.
    pub fn shown(&self, reply: &Reply) -> Option<Tree> {
        use futures_util::FutureExt;
        use http_body_util::BodyExt;
        let format = Format { encoding: Encoding::Json, pretty: false, ..self.format };
        let written = Self { format, gzip: false, ..self.clone() }.reply(reply.clone()).ok()?;
        let whole = written.body.collect().now_or_never()?.ok()?;
        serde_json::from_slice(&whole.to_bytes()).ok()
    }

    /// One stored object, as a whole body.
    pub fn one(&self, object: &ObjectRef) -> Result<Bytes, Status> {
        let json = object.bytes();
        let is_compact = self.format.encoding == Encoding::Json && !self.format.pretty;
        let is_own = || pick::text(&json, "kind") == Some(&*self.resource.kind);
        match self.format.shape {
            Shape::Whole if is_compact && self.is_stored_version() => Ok(json),
            Shape::Whole if self.is_stored_version() && is_own() => {
                Ok(encode::from_json(json, self.item_schema(), self.format))
            }
            Shape::PartialObject => Ok(self.partial_body(&json)),
            Shape::Table if is_own() => Ok(self.table_event(&self.rows(), &json, true)),
            _ => self.one_tree(&object.tree()),
        }
    }

    /// One object in any of its versions.
    pub(crate) fn one_tree(&self, tree: &Tree) -> Result<Bytes, Status> {
        // Subresources may return another kind, such as Scale or TokenRequest.
        let is_other = tree.text("kind") != self.resource.kind;
        match self.format.shape {
            Shape::Whole if is_other => Ok(encode::plain(tree, self.format)),
            Shape::Whole => Ok(encode::object(&self.in_version(tree), self.schema_version(), self.format)),
            Shape::PartialObject => Ok(self.partial_body(&to_json(tree, None))),
            Shape::Table if is_other => {
                let columns = table::scale_columns(&self.resource);
                let rows = Rows::new(self.resource.clone(), &columns);
                Ok(self.table_of(&rows, &to_json(tree, None), table::definitions(&self.resource, &columns)))
            }
            Shape::Table => Ok(self.table_event(&self.rows(), &to_json(tree, None), true)),
            Shape::PartialList => Err(no_such_shape(&self.resource, Shape::PartialList)),
        }
    }

    /// Tells apart the forms of a stored object in protobuf that are the same for all requests.
    pub(crate) fn protobuf_form(&self) -> Option<NonZeroU8> {
        NonZeroU8::new(match (self.format.encoding, self.format.shape, self.format.meta) {
            (Encoding::Protobuf, Shape::Whole, _) if self.is_stored_version() => 1,
            (Encoding::Protobuf, Shape::PartialObject | Shape::PartialList, "v1") => 2,
            _ => 0,
        })
    }

    pub(crate) fn rows(&self) -> Rows {
        Rows::new(self.resource.clone(), self.columns())
    }

    /// A Table of one object. In a watch, only the first has the column definitions.
    pub(crate) fn table_event(&self, rows: &Rows, json: &[u8], is_first: bool) -> Bytes {
        let definitions = if is_first { table::definitions(&self.resource, self.columns()) } else { Tree::Null };
        self.table_of(rows, json, definitions)
    }

    fn table_of(&self, rows: &Rows, json: &[u8], definitions: Tree) -> Bytes {
        let metadata = json!({"resourceVersion": pick::text(json, "metadata.resourceVersion").unwrap_or_default()});
        let mut framing = Framing::text(self.meta_outline("Table", metadata, Some(definitions)), self.format, false);
        let mut out = Vec::new();
        framing.item(&mut out, |out| self.write_row(out, rows, json));
        framing.end(&mut out);
        out.into()
    }

    fn list(&self, mut list: List) -> Result<EncodedResponse, Status> {
        let outline = self.outline(&list)?;
        if self.format.encoding == Encoding::Protobuf {
            return self.protobuf_list(&outline, list.items);
        }

        let (view, framing) = (self.clone(), Framing::text(outline, self.format, list.items.is_empty()));
        Ok(match self.format.shape {
            Shape::Table => {
                if let Some(path) = self.resource.rules.row_order() {
                    list.items.sort_by_cached_key(|object| pick(&object.bytes(), path)?.as_i64());
                }
                let rows = self.rows();
                let write = move |out: &mut _, object: &ObjectRef| view.write_row(out, &rows, &object.bytes());
                self.streamed(framing.around(list.items, write), None)
            }
            Shape::Whole if self.is_stored_version() => {
                let omitted = self.type_members_len();
                let len = framing.compact_len(list.items.iter().map(|object| object.bytes_len() - omitted));
                let write = move |out: &mut Vec<u8>, object: &ObjectRef| {
                    out.push(b'{');
                    out.extend_from_slice(&object.bytes()[1 + omitted..]);
                };
                self.streamed(framing.around(list.items, write), len)
            }
            Shape::Whole => {
                let write = move |out: &mut Vec<u8>, object: &ObjectRef| out.extend(view.converted_item(object));
                self.streamed(framing.around(list.items, write), None)
            }
            Shape::PartialList | Shape::PartialObject => {
                let write = move |out: &mut _, object: &ObjectRef| view.write_partial(out, &object.bytes());
                self.streamed(framing.around(list.items, write), None)
            }
        })
    }

    /// An object that no such list has had before is encoded twice, first to learn its length.
    fn protobuf_list(&self, outline: &Outline, items: Vec<ObjectRef>) -> Result<EncodedResponse, Status> {
        let schema = match self.format.shape {
            Shape::Whole => self.item_schema(),
            _ => builtin().named("apimachinery.pkg.apis.meta.v1.ObjectMeta"),
        };
        let schema = schema.ok_or_else(|| Status::internal(format!("{} has no schema", self.resource.name)))?;
        let (view, is_stored_version) = (self.clone(), self.is_stored_version());
        let write = move |out: &mut Vec<u8>, object: &ObjectRef| {
            let mut writer = Writer(std::mem::take(out));
            match view.format.shape {
                Shape::Whole if is_stored_version => protobuf::message(&mut writer, &object.bytes(), schema),
                Shape::Whole => protobuf::message(&mut writer, &view.converted_item(object), schema),
                _ => writer.message(1, |out| protobuf::message(out, &view.metadata_onward(&object.bytes()), schema)),
            }
            *out = writer.0;
        };

        let (form, mut scratch) = (self.protobuf_form(), Vec::new());
        let lens = items.iter().map(|object| {
            let mut measure = || {
                scratch.clear();
                write(&mut scratch, object);
                scratch.len()
            };
            match form {
                Some(form) => object.encoded_len(form, measure),
                None => measure(),
            }
        });
        let (framing, len) = Framing::protobuf(outline, lens);
        drop(scratch);
        Ok(self.streamed(framing.around(items, write), Some(len)))
    }

    fn outline(&self, list: &List) -> Result<Outline, Status> {
        let mut metadata = json!({"resourceVersion": list.revision.to_string()});
        if list.revision.0 == 0 {
            metadata = json!({"resourceVersion": ""});
        }
        // Lists of custom objects always have `continue`, even if it is empty.
        if !list.continue_token.is_empty() || self.resource.is_custom && self.format.shape == Shape::Whole {
            metadata["continue"] = list.continue_token.as_str().into();
        }
        if let Some(remaining) = list.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }

        match self.format.shape {
            Shape::Whole => {
                let (kind, api_version) =
                    (self.resource.list_kind.to_string(), self.resource.api_version(&self.version));
                Ok(Outline { kind, api_version, metadata, columns: None })
            }
            Shape::PartialObject => Err(no_such_shape(&self.resource, Shape::PartialObject)),
            Shape::PartialList => Ok(self.meta_outline("PartialObjectMetadataList", metadata, None)),
            Shape::Table => {
                Ok(self.meta_outline("Table", metadata, Some(table::definitions(&self.resource, self.columns()))))
            }
        }
    }

    fn meta_outline(&self, kind: &str, metadata: Tree, columns: Option<Tree>) -> Outline {
        Outline { kind: kind.into(), api_version: format!("meta.k8s.io/{}", self.format.meta), metadata, columns }
    }

    /// How many bytes of a stored object come before its `metadata`: items of upstream's own lists
    /// do not repeat kind and apiVersion.
    fn type_members_len(&self) -> usize {
        match self.resource.is_custom {
            true => 0,
            false => format!("\"kind\":\"{}\",\"apiVersion\":\"{}\",", self.resource.kind, self.resource.storage).len(),
        }
    }

    /// The JSON of a list's item in another version than the stored one.
    fn converted_item(&self, object: &ObjectRef) -> Bytes {
        let mut tree = object.tree();
        if let Cow::Owned(converted) = self.in_version(&tree) {
            tree = converted;
        }
        if !self.resource.is_custom {
            tree.unset("kind");
            tree.unset("apiVersion");
        }
        encode::object(&tree, self.schema_version(), Format::JSON)
    }

    fn write_row(&self, out: &mut Vec<u8>, rows: &Rows, stored: &[u8]) {
        let shown = if self.resource.is_custom { self.json_in_version(stored) } else { stored.into() };
        let row = to_json(&rows.row(&shown, self.now), None);
        out.extend_from_slice(&row[..row.len() - "}".len()]);

        out.extend_from_slice(b",\"object\":");
        match self.include {
            Include::Metadata => self.write_partial(out, stored),
            Include::Object => out.extend_from_slice(&self.json_in_version(&shown)),
            Include::None => out.extend_from_slice(b"null"),
        }
        out.push(b'}');
    }

    fn partial_body(&self, json: &[u8]) -> Bytes {
        let mut partial = Vec::new();
        self.write_partial(&mut partial, json);
        let schema = builtin().named("apimachinery.pkg.apis.meta.v1.PartialObjectMetadata");
        encode::from_json(partial.into(), schema, self.format)
    }

    fn write_partial(&self, out: &mut Vec<u8>, json: &[u8]) {
        out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"meta.k8s.io/");
        out.extend_from_slice(self.format.meta.as_bytes());
        out.extend_from_slice(b"\",\"metadata\":");
        out.extend_from_slice(pick::first_value(&self.metadata_onward(json)));
        out.push(b'}');
    }

    /// JSON that begins with the object's metadata. Upstream takes that before the conversion to `v1`, which adds a
    /// DaemonSet's template generation annotation.
    fn metadata_onward<'j>(&self, json: &'j [u8]) -> Cow<'j, [u8]> {
        const GENERATION: &str = "deprecated.daemonset.template.generation";
        let onward = pick::from(json, "metadata").unwrap_or(b"{}");
        if self.resource.name.as_str() != "daemonsets.apps" {
            return onward.into();
        }

        let mut metadata = Fields::Whole.parse(onward);
        if let Some(notes) = metadata.at_mut("annotations").and_then(Tree::as_object_mut) {
            notes.remove(GENERATION);
            if notes.is_empty() {
                metadata.unset("annotations");
            }
        }
        to_json(&metadata, None).into()
    }

    fn json_in_version<'j>(&self, json: &'j [u8]) -> Cow<'j, [u8]> {
        match pick::text(json, "apiVersion") == Some(&self.resource.api_version(&self.version)) {
            true => json.into(),
            false => to_json(&self.in_version(&Fields::Whole.parse(json)), None).into(),
        }
    }

    fn in_version<'t>(&self, tree: &'t Tree) -> Cow<'t, Tree> {
        encode::in_version(tree, &self.resource, &self.version)
    }

    fn is_stored_version(&self) -> bool {
        self.resource.storage == self.resource.api_version(&self.version)
    }

    /// The schema of a built-in object in the request's version.
    fn item_schema(&self) -> Option<Schema<'static>> {
        builtin().kind(&self.resource.api_version(&self.version), &self.resource.kind)
    }

    fn columns(&self) -> &Columns {
        &self.schema_version().columns
    }

    fn schema_version(&self) -> &ResourceVersion {
        self.resource.version(&self.version).unwrap_or(&self.resource.versions[0])
    }

    fn streamed(&self, parts: impl Parts, len: Option<usize>) -> EncodedResponse {
        let (body, gzip) = body::spliced(parts, len, self.gzip);
        EncodedResponse { code: 200, content_type: self.format.content_type().into(), gzip, body }
    }

    fn written(&self, code: u16, bytes: Bytes) -> EncodedResponse {
        let gzip = self.gzip && bytes.len() as u64 >= GZIP_BYTES_MIN;
        let body = if gzip { body::unsized_splice(Generated(std::iter::once(bytes)), true) } else { body::full(bytes) };
        EncodedResponse { code, content_type: self.format.content_type().into(), gzip, body }
    }
}

fn code(created: bool) -> u16 {
    if created { 201 } else { 200 }
}
