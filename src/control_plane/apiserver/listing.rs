//! Lists and Tables in each encoding, written item by item while they are sent.

use skiff_object::codec::indent::{Depths, Indenter};
use skiff_object::codec::json::to_json;
use skiff_object::codec::protobuf::{self, ENVELOPE_OBJECT, Writer};
use skiff_object::codec::yaml::to_yaml;
use skiff_object::pick;
use skiff_object::schema::builtin;
use skiff_object::tree::{Map, Tree};
use skiff_object::{Encoding, ObjectRef};

use super::body::Parts;
use super::negotiate::Format;

/// A list without its items.
pub struct Outline {
    pub kind: String,
    pub api_version: String,
    pub metadata: Tree,
    /// The `columnDefinitions` of a Table, whose items are called `rows`.
    pub columns: Option<Tree>,
}

/// What stands before, between and after the items of one list.
pub struct Framing {
    head: Vec<u8>,
    tail: Vec<u8>,
    layout: Layout,
    has_items: bool,
}

enum Layout {
    Compact,
    Indented(Indenter),
    Yaml(Depths),
    /// Each item is a field with this number.
    Protobuf(u32),
}

/// A list as the parts of a body. `write` appends an item in compact JSON or, for that framing, in protobuf.
pub struct Listing<W> {
    framing: Framing,
    items: std::vec::IntoIter<ObjectRef>,
    write: W,
}

impl Outline {
    /// The members in upstream's order, and the name of the one that has the items.
    fn members(self) -> (Vec<(&'static str, Tree)>, &'static str) {
        let name = if self.columns.is_some() { "rows" } else { "items" };
        let mut members =
            vec![("kind", self.kind.into()), ("apiVersion", self.api_version.into()), ("metadata", self.metadata)];
        members.extend(self.columns.map(|columns| ("columnDefinitions", columns)));
        (members, name)
    }
}

impl Framing {
    /// For JSON and YAML.
    pub fn text(outline: Outline, format: Format, is_empty: bool) -> Self {
        let (members, items) = outline.members();
        if format.encoding == Encoding::Yaml {
            return Self::yaml(members, items, is_empty);
        }

        let mut head = b"{".to_vec();
        for (name, value) in &members {
            head.extend([b"\"", name.as_bytes(), b"\":", &to_json(value, None), b","].concat());
        }
        head.extend([b"\"", items.as_bytes(), b"\":["].concat());
        let layout = if format.pretty { Layout::Indented(Indenter::limited()) } else { Layout::Compact };
        Self { head, tail: b"]}\n".into(), layout, has_items: false }
    }

    /// YAML has the members in the order of their names.
    fn yaml(members: Vec<(&'static str, Tree)>, items: &str, is_empty: bool) -> Self {
        let (before, after) = members.into_iter().partition(|(name, _)| *name < items);
        let text = |members: Vec<_>| match members.is_empty() {
            true => String::new(),
            false => to_yaml(&Tree::Object(Map::from_iter(members))),
        };
        let head = format!("{}{items}:{}\n", text(before), if is_empty { " []" } else { "" });
        Self { head: head.into(), tail: text(after).into(), layout: Layout::Yaml(Depths::default()), has_items: false }
    }

    /// The envelope begins with the length of the list, so that of each item must be known. Also returns the total length.
    pub fn protobuf(outline: &Outline, item_lens: impl Iterator<Item = usize>) -> (Self, usize) {
        // Upstream added the metadata to this list after its items.
        let (metadata, items) = if outline.api_version == "meta.k8s.io/v1beta1" { (2, 1) } else { (1, 2) };
        let schema = builtin().named("apimachinery.pkg.apis.meta.v1.ListMeta").expect("a built-in type");
        let mut first = Writer::default();
        first.message(metadata, |out| protobuf::message(out, &to_json(&outline.metadata, None), schema));
        let items_len: usize = item_lens.map(|len| Writer::field_len(items, len)).sum();

        let (mut head, mut tail) = (Writer::default(), Writer::default());
        head.begin_envelope(&outline.api_version, &outline.kind);
        head.head(ENVELOPE_OBJECT, first.0.len() + items_len);
        head.0.extend(first.0);
        tail.end_envelope();

        let len = head.0.len() + items_len + tail.0.len();
        (Self { head: head.0, tail: tail.0, layout: Layout::Protobuf(items), has_items: false }, len)
    }

    /// The length of a list in compact JSON whose items have these lengths.
    pub fn compact_len(&self, item_lens: impl ExactSizeIterator<Item = usize>) -> Option<usize> {
        let commas = item_lens.len().saturating_sub(1);
        matches!(self.layout, Layout::Compact)
            .then(|| self.head.len() + item_lens.sum::<usize>() + commas + self.tail.len())
    }

    pub fn around<W>(self, items: Vec<ObjectRef>, write: W) -> Listing<W> {
        Listing { framing: self, items: items.into_iter(), write }
    }

    pub fn item(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let comma: &[u8] = if std::mem::replace(&mut self.has_items, true) { b"," } else { b"" };
        let head = std::mem::take(&mut self.head);
        self.verbatim(out, &head);

        match &mut self.layout {
            Layout::Compact => {
                out.extend_from_slice(comma);
                write(out);
            }
            Layout::Indented(indenter) => {
                let mut json = comma.to_vec();
                write(&mut json);
                indenter.write(out, &json);
            }
            Layout::Yaml(depths) => {
                let mut json = Vec::new();
                write(&mut json);
                yaml_item(out, &json, depths);
            }
            Layout::Protobuf(number) => {
                let mut writer = Writer(std::mem::take(out));
                writer.message(*number, |item| write(&mut item.0));
                *out = writer.0;
            }
        }
    }

    pub fn end(&mut self, out: &mut Vec<u8>) {
        let rest = [std::mem::take(&mut self.head), std::mem::take(&mut self.tail)].concat();
        self.verbatim(out, &rest);
    }

    fn verbatim(&mut self, out: &mut Vec<u8>, bytes: &[u8]) {
        match &mut self.layout {
            Layout::Indented(indenter) => indenter.write(out, bytes),
            Layout::Compact | Layout::Yaml(_) | Layout::Protobuf(_) => out.extend_from_slice(bytes),
        }
    }
}

fn yaml_item(out: &mut Vec<u8>, json: &[u8], depths: &mut Depths) {
    let list = Tree::Array(vec![pick::Fields::Whole.parse(json)]);
    depths.add(&list, 1);
    match depths.are_excessive() {
        // Compact JSON is YAML too.
        true => out.extend([b"- ", json, b"\n"].concat()),
        false => out.extend_from_slice(to_yaml(&list).as_bytes()),
    }
}

impl<W: FnMut(&mut Vec<u8>, &ObjectRef) + Send + Unpin + 'static> Parts for Listing<W> {
    fn next(&mut self, chunk: &mut Vec<u8>) -> bool {
        let item = self.items.next();
        match &item {
            Some(object) => self.framing.item(chunk, |out| (self.write)(out, object)),
            None => self.framing.end(chunk),
        }
        item.is_some()
    }
}
