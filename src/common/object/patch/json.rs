//! JSON patch (RFC 6902): a list of operations, all of which must succeed.
//!
//! A short patch can double the size or the depth of a document with each operation, so both are limited.

use crate::codec::reader::DEPTH_MAX;
use crate::schema::decode_untyped;
use crate::status::{Reason, Status};
use crate::tree::{Map, Tree, TreePath};

use super::{Patched, rejected};

/// More operations than this are refused.
const OPERATIONS_MAX: usize = 10_000;
/// Upstream's limit for the values that one patch copies.
const COPIED_BYTES_MAX: usize = 3 << 20;
/// Maximum number of list elements that the insertions and removals of one patch shift.
const SHIFTED_MAX: usize = 100_000_000;
const FIELDS: &[&str] = &["op", "path", "from", "value"];

/// Why an operation failed.
enum Failure {
    DoesNotApply,
    TooDeep,
    TooLarge,
    TooSlow,
}

use Failure::DoesNotApply;

/// The work of a patch so far.
#[derive(Default)]
struct Work {
    copied_bytes: usize,
    shifted: usize,
}

impl Failure {
    fn into_status(self) -> Status {
        let over_limit = |what| Status::new(Reason::RequestEntityTooLarge, format!("the JSON patch {what}"));
        match self {
            Self::DoesNotApply => rejected(),
            Self::TooDeep => over_limit(format!("nests values more than {DEPTH_MAX} levels deep")),
            Self::TooLarge => over_limit(format!("copies more than {COPIED_BYTES_MAX} bytes")),
            Self::TooSlow => over_limit(format!("shifts more than {SHIFTED_MAX} list elements")),
        }
    }
}

impl Work {
    /// Checks that a value of the document may be placed at `path`, and counts its size.
    fn copy(&mut self, value: &Tree, path: &[String]) -> Result<(), Failure> {
        let extent = value.extent();
        check_depth(path, extent.depth)?;

        self.copied_bytes += extent.bytes;
        if self.copied_bytes > COPIED_BYTES_MAX { Err(Failure::TooLarge) } else { Ok(()) }
    }

    fn shift(&mut self, elements: usize) -> Result<(), Failure> {
        self.shifted += elements;
        if self.shifted > SHIFTED_MAX { Err(Failure::TooSlow) } else { Ok(()) }
    }
}

pub fn apply(mut document: Tree, patch: &[u8]) -> Result<Patched, Status> {
    let bad = |why: &str| Status::bad_request(format!("error decoding patch: {why}"));
    let decoded = decode_untyped(patch).map_err(|error| bad(&error.to_string()))?;
    let operations = match decoded.tree {
        Tree::Array(operations) => operations,
        Tree::Null => Vec::new(),
        other => return Err(bad(&misfit(&other, "value of type []handlers.jsonPatchOp"))),
    };
    operations.iter().try_for_each(check).map_err(|why| bad(&why))?;
    if operations.len() > OPERATIONS_MAX {
        let message =
            format!("The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {}", operations.len());
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }

    let mut strict_errors = decoded.strict_errors;
    let mut work = Work::default();
    for (index, operation) in operations.iter().enumerate() {
        let Tree::Object(fields) = operation else { return Err(rejected()) };
        let unknown = fields.keys().filter(|key| !FIELDS.contains(&key.as_str()));
        strict_errors.extend(unknown.map(|key| format!("unknown field {:?}", format!("[{index}].{key}"))));
        perform(&mut document, operation, &mut work).map_err(Failure::into_status)?;
    }
    strict_errors.iter_mut().for_each(|error_message| error_message.insert_str(0, "json patch "));
    Ok(Patched { tree: document, strict_errors })
}

/// Rejects a malformed operation, as Go's decoder does.
fn check(operation: &Tree) -> Result<(), String> {
    match operation {
        Tree::Object(fields) => {
            let texts = ["op", "path", "from"].into_iter().filter_map(|name| Some((name, fields.get(name)?)));
            let wrong = texts.into_iter().find(|(_, value)| !value.is_string() && !value.is_null());
            match wrong {
                Some((name, value)) => Err(misfit(value, &format!("struct field jsonPatchOp.{name} of type string"))),
                None => Ok(()),
            }
        }
        Tree::Null => Ok(()),
        other => Err(misfit(other, "value of type handlers.jsonPatchOp")),
    }
}

fn misfit(value: &Tree, wanted: &str) -> String {
    let kind = match value {
        Tree::Object(_) => "object",
        Tree::Array(_) => "array",
        Tree::String(_) => "string",
        Tree::Bool(_) => "bool",
        Tree::Number(_) | Tree::Null => "number",
    };
    format!("json: cannot unmarshal {kind} into Go {wanted}")
}

fn perform(document: &mut Tree, operation: &Tree, work: &mut Work) -> Result<(), Failure> {
    let path = |name: &str| operation.get(name).and_then(Tree::as_str).ok_or(DoesNotApply).and_then(pointer);
    let value_for = |path: &[String]| {
        let value = operation.get("value").ok_or(DoesNotApply)?;
        check_depth(path, value.extent().depth).map(|()| value.clone())
    };

    match operation.text("op") {
        "add" => {
            let path = path("path")?;
            add(document, &path, value_for(&path)?, work)
        }
        "remove" => remove(document, &path("path")?, work).map(drop),
        "replace" => {
            let path = path("path")?;
            let value = value_for(&path)?;
            // A missing map key is added, as upstream's library does.
            if let Some((last, parents)) = path.split_last()
                && let Ok(Tree::Object(map)) = find_mut(document, parents)
            {
                map.insert(last.into(), value);
                return Ok(());
            }
            *find_mut(document, &path)? = value;
            Ok(())
        }
        "move" => {
            let from = path("from")?;
            let to = path("path")?;
            let moved = remove(document, &from, work)?;
            // Finding the depth takes as long as a copy.
            if to.len() > from.len() {
                work.copy(&moved, &to)?;
            }
            add(document, &to, moved, work)
        }
        "copy" => {
            let to = path("path")?;
            let original = find(document, &path("from")?).ok_or(DoesNotApply)?;
            work.copy(original, &to)?;
            let copied = original.clone();
            add(document, &to, copied, work)
        }
        "test" => {
            let wanted = operation.get("value").unwrap_or(&Tree::Null);
            let found = find(document, &path("path")?).unwrap_or(&Tree::Null);
            if same(found, wanted) { Ok(()) } else { Err(DoesNotApply) }
        }
        _ => Err(DoesNotApply),
    }
}

fn check_depth(path: &[String], value_depth: usize) -> Result<(), Failure> {
    if path.len() + value_depth > DEPTH_MAX as usize { Err(Failure::TooDeep) } else { Ok(()) }
}

/// A skeleton document with only the objects on the paths of a patch's operations.
pub(crate) fn reached(patch: &Tree) -> Tree {
    let mut all = Tree::Object(Map::new());
    for operation in patch.as_array().into_iter().flatten() {
        for name in ["path", "from"] {
            let steps = operation.get(name).and_then(Tree::as_str).map(pointer);
            let Some(Ok(steps)) = steps else { continue };
            let mut here = &mut all;
            for step in steps.split_last().map_or(&[][..], |(_, parents)| parents) {
                here = &mut here[step.as_str()];
                if here.is_null() {
                    *here = Tree::Object(Map::new());
                }
            }
        }
    }
    all
}

/// The steps of a JSON pointer.
fn pointer(text: &str) -> Result<Vec<String>, Failure> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let steps = text.strip_prefix('/').ok_or(DoesNotApply)?.split('/');
    if steps.clone().nth(DEPTH_MAX as usize).is_some() {
        return Err(Failure::TooDeep);
    }
    Ok(steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect())
}

/// Resolves a step to an index in a list of `len` elements. Negative indexes count from the end.
fn index(step: &str, len: usize) -> Option<usize> {
    let index: i64 = step.parse().ok()?;
    let index = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}

fn find<'d>(document: &'d Tree, path: &[String]) -> Option<&'d Tree> {
    path.iter().try_fold(document, |here, step| match here {
        Tree::Object(map) => map.get(step),
        Tree::Array(list) => list.get(index(step, list.len())?),
        _ => None,
    })
}

fn find_mut<'d>(document: &'d mut Tree, path: &[String]) -> Result<&'d mut Tree, Failure> {
    let found = path.iter().try_fold(document, |here, step| match here {
        Tree::Object(map) => map.get_mut(step),
        Tree::Array(list) => {
            let index = index(step, list.len())?;
            list.get_mut(index)
        }
        _ => None,
    });
    found.ok_or(DoesNotApply)
}

fn add(document: &mut Tree, path: &[String], value: Tree, work: &mut Work) -> Result<(), Failure> {
    let Some((last, parents)) = path.split_last() else {
        *document = value;
        return Ok(());
    };
    match find_mut(document, parents)? {
        Tree::Object(map) => {
            map.insert(last.into(), value);
        }
        Tree::Array(list) if last == "-" => list.push(value),
        Tree::Array(list) => {
            let place = index(last, list.len() + 1).ok_or(DoesNotApply)?;
            work.shift(list.len() - place)?;
            list.insert(place, value);
        }
        _ => return Err(DoesNotApply),
    }
    Ok(())
}

fn remove(document: &mut Tree, path: &[String], work: &mut Work) -> Result<Tree, Failure> {
    let (last, parents) = path.split_last().ok_or(DoesNotApply)?;
    match find_mut(document, parents)? {
        Tree::Object(map) => map.remove(last).ok_or(DoesNotApply),
        Tree::Array(list) => {
            let place = index(last, list.len()).ok_or(DoesNotApply)?;
            work.shift(list.len() - place)?;
            Ok(list.remove(place))
        }
        _ => Err(DoesNotApply),
    }
}

/// Equal as JSON: `1` and `1.0` are the same number.
fn same(one: &Tree, two: &Tree) -> bool {
    match (one, two) {
        (Tree::Number(one), Tree::Number(two)) => one == two || one.as_f64() == two.as_f64(),
        (Tree::Array(one), Tree::Array(two)) => {
            one.len() == two.len() && one.iter().zip(two).all(|(one, two)| same(one, two))
        }
        (Tree::Object(one), Tree::Object(two)) => {
            one.len() == two.len()
                && one.iter().all(|(key, value)| two.get(key).is_some_and(|other| same(value, other)))
        }
        _ => one == two,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    fn check(document: Tree, patch: Tree, wanted: Option<Tree>) {
        let patched = apply(document, patch.to_string().as_bytes());
        match wanted {
            Some(wanted) => assert_eq!(patched.unwrap().tree, wanted),
            None => assert_eq!(patched.unwrap_err(), rejected()),
        }
    }

    #[test]
    fn operations_are_applied_in_order() {
        check(
            json!({"data": {"a": "1", "b": "2"}, "list": [1, 2, 3]}),
            json!([
                {"op": "test", "path": "/data/a", "value": "1"},
                {"op": "add", "path": "/data/x~1y", "value": {"z": null}},
                {"op": "remove", "path": "/data/b"},
                {"op": "replace", "path": "/data/a", "value": "9"},
                {"op": "copy", "from": "/data/a", "path": "/copy"},
                {"op": "move", "from": "/list/0", "path": "/list/-"},
                {"op": "add", "path": "/list/1", "value": 7},
                {"op": "replace", "path": "/data/new", "value": 0},
            ]),
            Some(json!({"data": {"a": "9", "x/y": {"z": null}, "new": 0}, "list": [2, 7, 3, 1], "copy": "9"})),
        );
    }

    #[test]
    fn a_failing_operation_rejects_the_patch() {
        for operation in [
            json!({"op": "test", "path": "/a", "value": 2}),
            json!({"op": "remove", "path": "/none"}),
            json!({"op": "replace", "path": "/list/0", "value": 1}),
            json!({"op": "replace", "path": "/none/deeper", "value": 1}),
            json!({"op": "add", "path": "/none/deeper", "value": 1}),
            json!({"op": "add", "path": "/list/9", "value": 1}),
            json!({"op": "remove", "path": "/list/9"}),
            json!({"op": "nonsense", "path": "/a"}),
            json!({"op": "add", "path": "/a"}),
        ] {
            check(json!({"a": 1, "list": []}), json!([operation]), None);
        }
    }

    #[test]
    fn duplicate_and_unknown_fields_are_reported() {
        let patched = apply(json!({}), br#"[{"op":"add","path":"/a","value":1,"colour":"red","op":"add"}]"#).unwrap();
        assert_eq!(
            patched.strict_errors,
            [r#"json patch duplicate field "[0].op""#, r#"json patch unknown field "[0].colour""#]
        );
    }

    #[test]
    fn decoding_errors_name_the_json_type() {
        let patch_error = |patch: &str| apply(json!({}), patch.as_bytes()).map(|_| ()).unwrap_err().message;
        let begin = "error decoding patch: json: cannot unmarshal";
        assert_eq!(patch_error("7"), format!("{begin} number into Go value of type []handlers.jsonPatchOp"));
        assert_eq!(patch_error("[true]"), format!("{begin} bool into Go value of type handlers.jsonPatchOp"));
        assert_eq!(
            patch_error(r#"[{"op": 1}]"#),
            format!("{begin} number into Go struct field jsonPatchOp.op of type string")
        );
        assert!(patch_error("[null]").starts_with("the server rejected our request"));
        assert!(apply(json!({}), b"null").is_ok());
    }

    #[test]
    fn a_patch_cannot_multiply_depth_or_size() {
        let refusal = |operations: Vec<Tree>| {
            let document = json!({"x": [[]], "text": ["x".repeat(1000)], "list": vec![0; 20_000]});
            apply(document, Tree::from(operations).to_string().as_bytes()).map(drop).unwrap_err().message
        };
        let too_deep = "the JSON patch nests values more than 120 levels deep";

        let nest = |round: usize| json!({"op": "copy", "from": "/x", "path": format!("/x{}", "/0".repeat(1 << round))});
        assert_eq!(refusal((0..16).map(nest).collect()), too_deep);
        assert_eq!(refusal(vec![json!({"op": "test", "path": "/a".repeat(100_000)})]), too_deep);

        let wrap = [
            json!({"op": "add", "path": "/y", "value": {}}),
            json!({"op": "move", "from": "/x", "path": "/y/x"}),
            json!({"op": "move", "from": "/y", "path": "/x"}),
        ];
        assert_eq!(refusal(wrap.into_iter().cycle().take(600).collect()), too_deep);

        let double = json!({"op": "copy", "from": "/text", "path": "/text/-"});
        assert_eq!(refusal(vec![double; 40]), "the JSON patch copies more than 3145728 bytes");

        let rotate = json!({"op": "move", "from": "/list/0", "path": "/list/0"});
        assert_eq!(refusal(vec![rotate; 3000]), "the JSON patch shifts more than 100000000 list elements");
    }
}
