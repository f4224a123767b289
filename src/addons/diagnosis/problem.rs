//! The result of a diagnosis. `docs/tasks/status.md` describes its JSON.

use serde::{Deserialize, Serialize};

use crate::observed::Questions;
use skiff_object::{ObjectRef, TreePath};

/// Tenants and nodes write the texts that messages quote.
const MESSAGE_CHARS_MAX: usize = 600;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Diagnosis {
    pub problems: Vec<Problem>,
    /// Guesses from the log of a ready pod, if one object was asked about. They are no problems.
    pub hints: Vec<Problem>,
    /// How many more were found.
    pub more: usize,
    /// A pod is not ready, but still within its grace period.
    pub starting: bool,
    /// The resources that the reader may not list.
    pub not_checked: Vec<String>,
    /// The limit of work was reached before all objects were examined.
    pub incomplete: bool,
    /// There are too many pods to ask all for their ports and logs.
    pub sampled: bool,
    /// What the nodes could add.
    #[serde(skip)]
    pub questions: Questions,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    /// Names the cause. Not an enum: newer servers have reasons of their own.
    pub reason: String,
    /// From the symptom to the cause; never empty.
    pub chain: Vec<Link>,
    pub remedy: String,
}

/// An object, and what is wrong with it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Link {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub message: String,
}

impl Diagnosis {
    /// Whether the absence of problems means anything.
    pub fn is_conclusive(&self) -> bool {
        !self.incomplete && !self.not_checked.iter().any(|resource| resource == "pods")
    }
}

impl Problem {
    pub(crate) fn new(reason: &str, object: &ObjectRef, message: &str, remedy: &str) -> Self {
        Self { reason: reason.to_owned(), chain: vec![Link::of(object, message)], remedy: shortened(remedy) }
    }

    /// Makes this the cause of a symptom of `object`.
    pub(crate) fn behind(mut self, object: &ObjectRef, message: &str) -> Self {
        self.chain.insert(0, Link::of(object, message));
        self
    }
}

impl Link {
    pub(crate) fn of(object: &ObjectRef, message: &str) -> Self {
        let key = object.key();
        let (api_version, kind) = match crate::kinds().find(|kind| kind.is(key.resource())) {
            Some(kind) => (kind.api_version(), kind.kind.to_string()),
            None => {
                let tree = object.tree();
                (tree.text("apiVersion").to_owned(), tree.text("kind").to_owned())
            }
        };
        Self {
            api_version,
            kind,
            namespace: key.namespace().to_owned(),
            name: key.name().to_owned(),
            message: shortened(message),
        }
    }

    /// Such as `deployment web/shop` or `node n1`.
    pub fn identity(&self) -> String {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        format!("{} {}{slash}{}", self.kind.to_lowercase(), self.namespace, self.name)
    }
}

pub(crate) fn shortened(text: &str) -> String {
    cut_to(text.trim(), MESSAGE_CHARS_MAX)
}

/// Leaves out the middle, since a chain of errors ends with its cause.
pub(crate) fn cut_to(text: &str, chars_max: usize) -> String {
    let count = text.chars().count();
    if count <= chars_max {
        return text.to_owned();
    }
    let half = chars_max / 2;
    text.chars().take(half - 1).chain(['…']).chain(text.chars().skip(count - half)).collect()
}
