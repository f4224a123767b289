//! The Table representation of objects, which `kubectl get` prints.
//!
//! Descriptions of built-in columns are in `columns.txt`: a line has the resource, the column, and the
//! description or the field with the same description, separated by tabs.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use skiff_base::text::abbreviate;
use skiff_object::jsonpath::Path;
use skiff_object::pick::{self, Fields};
use skiff_object::time::{Timestamp, human_duration};
use skiff_object::tree::{Map, Tree, TreePath, json};

use super::cells;
use super::column::{Cell, Column, Columns, CustomColumn};
use super::resource::Resource;

/// Maximum length of a custom cell, whose path may select the whole object. A condition's message fits.
const CELL_BYTES_MAX: usize = 32 * 1024;
/// Below this depth, the value that a custom path leads through is parsed whole.
const FIELD_DEPTH_MAX: usize = 8;
/// The resource name of columns that all resources share.
const ANY: &str = "*";

static ABOUT: LazyLock<HashMap<(&str, &str), String>> = LazyLock::new(|| {
    let line = |line: &'static str| {
        let mut parts = line.splitn(3, '\t');
        let (resource, column, words) = (parts.next()?, parts.next()?, parts.next()?);
        Some(((resource, column), words.replace("\\n", "\n")))
    };
    include_str!(concat!(env!("OUT_DIR"), "/columns.txt")).lines().filter_map(line).collect()
});

/// The Table columns of a Scale, for any resource.
static SCALE: &[Column] = &[
    Column { format: "", ..Column::NAME },
    Column::number("Desired", "spec.replicas"),
    Column::number("Available", "status.replicas"),
    Column::AGE,
];

/// The columns of a Scale of `resource`.
pub fn scale_columns(resource: &Resource) -> Columns {
    if !resource.is_custom {
        return Columns::Fixed(SCALE);
    }
    let column = |name: &str, kind: &str, description: &str, json_path: &str| CustomColumn {
        name: name.into(),
        kind: kind.into(),
        format: String::new(),
        description: description.into(),
        priority: 0,
        json_path: json_path.into(),
    };
    Columns::Custom(vec![
        column("Desired", "integer", "Number of desired replicas", ".spec.replicas"),
        column("Available", "integer", "Number of actual replicas", ".status.replicas"),
        column("Age", "date", about("", "Age"), ".metadata.creationTimestamp"),
    ])
}

/// `columnDefinitions` of a Table.
pub fn definitions(resource: &Resource, columns: &Columns) -> Tree {
    match columns {
        Columns::Fixed(columns) => {
            let key = match std::ptr::eq(*columns, SCALE) {
                true => "autoscaling/scales".to_owned(),
                false => format!("{}/{}", resource.group, resource.plural),
            };
            columns.iter().filter(|column| column.announced).map(|column| definition(&key, column)).collect()
        }
        Columns::Custom(columns) => {
            std::iter::once(definition("", &Column::NAME)).chain(columns.iter().map(custom_definition)).collect()
        }
    }
}

fn definition(resource: &str, column: &Column) -> Tree {
    json!({
        "name": column.name, "type": column.kind, "format": column.format,
        "description": about(resource, column.name), "priority": column.priority,
    })
}

/// The description of a column.
pub fn about<'a>(resource: &'a str, column: &'a str) -> &'a str {
    let shared = if column == "Created At" { "Age" } else { column };
    ABOUT.get(&(resource, column)).or_else(|| ABOUT.get(&(ANY, shared))).map_or("", String::as_str)
}

fn custom_definition(column: &CustomColumn) -> Tree {
    let description = match column.description.as_str() {
        "" => format!("Custom resource definition column (in JSONPath format): {}", column.json_path),
        own => own.to_owned(),
    };
    json!({
        "name": column.name, "type": column.kind, "format": column.format,
        "description": description, "priority": column.priority,
    })
}

/// Makes the rows of a Table, and parses only those fields of each object that its cells show.
pub struct Rows {
    resource: Arc<Resource>,
    cells: Cells,
    fields: Fields,
}

enum Cells {
    Fixed(&'static [Column]),
    /// The type and the path of each column after the name. An invalid path finds nothing.
    Custom(Vec<(String, Option<Path>)>),
}

impl Rows {
    pub fn new(resource: Arc<Resource>, columns: &Columns) -> Self {
        let mut fields = Fields::NONE;
        let cells = match columns {
            Columns::Fixed(columns) => {
                let computed = resource.rules.row_fields();
                computed.into_iter().flatten().for_each(|path| add_path(&mut fields, path));
                columns.iter().for_each(|column| add_cell(&mut fields, column.cell, computed.is_some()));
                Cells::Fixed(columns)
            }
            Columns::Custom(columns) => {
                let parse = |column: &CustomColumn| (column.kind.clone(), Path::parse(&column.json_path).ok());
                let cells: Vec<_> = columns.iter().map(parse).collect();
                add_path(&mut fields, "metadata.name");
                for path in cells.iter().filter_map(|(_, path)| path.as_ref()) {
                    fields.add(path.leading_fields().take(FIELD_DEPTH_MAX), Fields::Whole);
                }
                Cells::Custom(cells)
            }
        };
        Self { resource, cells, fields }
    }

    /// The members `cells` and, if there are any, `conditions` of a row.
    ///
    /// `json` is the object in the version that [`Columns`] describes.
    pub fn row(&self, json: &[u8], now: Timestamp) -> Tree {
        let tree = match self.fields {
            // No built-in column shows the managed fields, which are half of a small object.
            Fields::Whole if !self.resource.is_custom => {
                pick::without(json, &[&["metadata", "managedFields"]]).unwrap_or_default()
            }
            _ => self.fields.parse(json),
        };
        let row = self.row_of(&tree, now);
        debug_assert_eq!(row, self.row_of(&Fields::Whole.parse(json), now), "row_fields of {}", self.resource.name);
        row
    }

    fn row_of(&self, tree: &Tree, now: Timestamp) -> Tree {
        let cells: Tree = match &self.cells {
            Cells::Fixed(columns) => columns.iter().map(|column| cell(column, tree, now)).collect(),
            Cells::Custom(columns) => {
                let cell = |(kind, path): &(String, Option<Path>)| custom_cell(kind, path.as_ref()?.first(tree)?, now);
                let cells = columns.iter().map(|column| cell(column).unwrap_or_default());
                std::iter::once(tree.text("metadata.name").into()).chain(cells).collect()
            }
        };

        let mut row = Map::new();
        row.insert("cells".into(), cells);
        let conditions = self.resource.rules.row_conditions(tree);
        if !conditions.is_empty() {
            row.insert("conditions".into(), conditions.into());
        }
        Tree::Object(row)
    }
}

fn add_path(fields: &mut Fields, path: &'static str) {
    match path.strip_suffix(".*") {
        Some(path) => fields.add(path.split('.'), Fields::Members),
        None => fields.add(path.split('.'), Fields::Whole),
    }
}

/// `are_listed` says that the resource lists what its computed cells read.
fn add_cell(fields: &mut Fields, cell: Cell, are_listed: bool) {
    match cell {
        Cell::Path(path) | Cell::PathOr(path, _) | Cell::Number(path) | Cell::Age(path) => add_path(fields, path),
        Cell::Count(path) => fields.add(path.split('.'), Fields::Members),
        Cell::With(_) | Cell::WithNow(_) if are_listed => (),
        Cell::With(_) | Cell::WithNow(_) => *fields = Fields::Whole,
    }
}

fn cell(column: &Column, object: &Tree, now: Timestamp) -> Tree {
    match column.cell {
        Cell::Path(path) => object.at(path).filter(|value| !value.is_null()).cloned().unwrap_or_else(|| "".into()),
        Cell::PathOr(path, other) => object.at(path).filter(|value| !is_empty(value)).map_or(other.into(), shown),
        Cell::Number(path) => object.int(path).unwrap_or(0).into(),
        Cell::Count(path) => object.at(path).map_or(0, count).into(),
        Cell::Age(path) => cells::age(object, path, now).into(),
        Cell::With(make) => make(object),
        Cell::WithNow(make) => make(object, now),
    }
}

fn is_empty(value: &Tree) -> bool {
    value.is_null() || value.as_str() == Some("")
}

/// The value as a string, for columns with a default text.
fn shown(value: &Tree) -> Tree {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned).into()
}

fn count(value: &Tree) -> usize {
    match value {
        Tree::Array(items) => items.len(),
        Tree::Object(map) => map.len(),
        _ => 0,
    }
}

fn custom_cell(kind: &str, value: &Tree, now: Timestamp) -> Option<Tree> {
    match kind {
        "string" => shown(value).as_str().map(|text| abbreviate(text, CELL_BYTES_MAX).into_owned().into()),
        "integer" => value.as_i64().or_else(|| value.as_f64().map(|n| n as i64)).map(Tree::from),
        "number" => value.as_f64().map(Tree::from),
        "boolean" => value.as_bool().map(Tree::from),
        "date" => value.as_str().map(|text| match Timestamp::parse(text) {
            Some(time) => human_duration(now.secs_since(time)).into(),
            None => "<invalid>".into(),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Registry;

    fn cells_of(group: &str, plural: &str, object: Tree) -> Vec<Tree> {
        let resource = Registry::built_in().find_any(group, plural).expect("a served resource");
        let now = Timestamp::parse("2026-01-01T01:00:00Z").unwrap();
        let row = Rows::new(resource.clone(), &resource.versions[0].columns).row(object.to_string().as_bytes(), now);
        row.items("cells").to_vec()
    }

    #[test]
    fn unknown_kinds_show_name_and_time_of_creation() {
        let object = json!({"metadata": {"name": "r", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        assert_eq!(
            cells_of("rbac.authorization.k8s.io", "clusterroles", object),
            [json!("r"), json!("2026-01-01T00:00:00Z")]
        );
    }

    #[test]
    fn a_deployment_shows_replica_counts_and_containers() {
        let object = json!({
            "metadata": {"name": "web", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": {"spec": {"containers": [
                {"name": "a", "image": "x:1"}, {"name": "b", "image": "y"},
            ]}}},
            "status": {"readyReplicas": 1, "updatedReplicas": 2},
        });
        let cells = cells_of("apps", "deployments", object);
        assert_eq!(json!(cells), json!(["web", "1/3", 2, 0, "60m", "a,b", "x:1,y", "app=web"]));
    }

    #[test]
    fn a_crash_looping_pod_shows_reason_and_restarts() {
        let object = json!({
            "metadata": {"name": "p", "creationTimestamp": "2026-01-01T00:59:00Z"},
            "spec": {"containers": [{"name": "c"}], "nodeName": "n1"},
            "status": {"phase": "Running", "containerStatuses": [{
                "name": "c", "restartCount": 4, "ready": false,
                "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"finishedAt": "2026-01-01T00:59:50Z"}},
            }]},
        });
        let cells = cells_of("", "pods", object);
        let shown = json!(["p", "0/1", "CrashLoopBackOff", "4 (10s ago)", "60s", "<none>", "n1", "<none>", "<none>"]);
        assert_eq!(json!(cells), shown);
    }
}
