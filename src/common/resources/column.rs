//! Columns of the Table form, as `kubectl get` prints them.

use skiff_object::time::Timestamp;
use skiff_object::tree::Tree;

/// A built-in resource's column; `kubectl get` prints priority 0, `-o wide` the rest too.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    pub name: &'static str,
    /// OpenAPI type: `string`, `integer`, `number`, `boolean`, `date`.
    pub kind: &'static str,
    /// OpenAPI format; `name` for the Name column.
    pub format: &'static str,
    pub priority: i32,
    /// Whether `columnDefinitions` lists it: upstream sends one cell without a definition.
    pub announced: bool,
    pub cell: Cell,
}

/// Source of a cell's value.
#[derive(Clone, Copy, Debug)]
pub enum Cell {
    /// The value at a dotted path, or `""`.
    Path(&'static str),
    /// The value at a dotted path, or a default text.
    PathOr(&'static str, &'static str),
    /// The integer at a dotted path, or 0.
    Number(&'static str),
    /// Number of elements of the list or map at a dotted path.
    Count(&'static str),
    /// Age of the timestamp at a dotted path, as `kubectl` formats it.
    Age(&'static str),
    /// Computed from the object.
    With(fn(&Tree) -> Tree),
    /// Computed from the object and the current time.
    WithNow(fn(&Tree, Timestamp) -> Tree),
}

/// A custom resource's column (`additionalPrinterColumns`).
#[derive(Clone, Debug, PartialEq)]
pub struct CustomColumn {
    pub name: String,
    pub kind: String,
    pub format: String,
    pub description: String,
    pub priority: i32,
    pub json_path: String,
}

/// A resource's columns, built in or custom.
#[derive(Clone, Debug)]
pub enum Columns {
    /// Cells are computed from the object in the storage version.
    Fixed(&'static [Column]),
    /// Cells are computed from the object in the version that defines these columns; the Name column
    /// is not included.
    Custom(Vec<CustomColumn>),
}

impl Column {
    pub const NAME: Self = Self { format: "name", ..Self::path("Name", "metadata.name") };
    pub(crate) const AGE: Self = Self::age("Age", "metadata.creationTimestamp");
    pub(crate) const CREATED_AT: Self = Self { kind: "date", ..Self::path("Created At", "metadata.creationTimestamp") };

    /// Columns of kinds without a printer upstream.
    pub const UNKNOWN: &'static [Self] = &[Self::NAME, Self::CREATED_AT];

    pub const fn new(name: &'static str, cell: Cell) -> Self {
        Self { name, kind: "string", format: "", priority: 0, announced: true, cell }
    }

    /// A string column with the value at a dotted path.
    pub const fn path(name: &'static str, path: &'static str) -> Self {
        Self::new(name, Cell::Path(path))
    }

    /// Like [`Column::path`], with a default text.
    pub(crate) const fn path_or(name: &'static str, path: &'static str, or: &'static str) -> Self {
        Self::new(name, Cell::PathOr(path, or))
    }

    /// An integer column with the number at a dotted path.
    pub const fn number(name: &'static str, path: &'static str) -> Self {
        Self { kind: "integer", ..Self::new(name, Cell::Number(path)) }
    }

    pub const fn with(name: &'static str, cell: fn(&Tree) -> Tree) -> Self {
        Self::new(name, Cell::With(cell))
    }

    pub(crate) const fn with_now(name: &'static str, cell: fn(&Tree, Timestamp) -> Tree) -> Self {
        Self::new(name, Cell::WithNow(cell))
    }

    /// A column with the age of the timestamp at a dotted path.
    pub const fn age(name: &'static str, path: &'static str) -> Self {
        Self::new(name, Cell::Age(path))
    }

    pub const fn count(name: &'static str, path: &'static str) -> Self {
        Self::new(name, Cell::Count(path))
    }

    /// Shown by `-o wide` only.
    pub(crate) const fn wide(self) -> Self {
        Self { priority: 1, ..self }
    }

    /// Adds a cell to every row without an entry in `columnDefinitions`.
    pub(crate) const fn unannounced(self) -> Self {
        Self { announced: false, ..self }
    }

    /// With another OpenAPI type than `string`.
    pub const fn of(self, kind: &'static str) -> Self {
        Self { kind, ..self }
    }
}
