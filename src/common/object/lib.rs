//! The API object model: pure data and functions, no clock, no IO.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

pub mod backup_hooks;
pub mod call;
pub mod cel;
pub mod codec;
mod content;
pub mod cron;
pub mod diff;
pub mod failure;
pub mod field;
mod go_time;
pub mod gvk;
mod intstr;
pub mod jsonpath;
pub mod key;
pub mod kind;
pub mod local_volume;
pub mod log_search;
pub mod meta;
pub mod names;
pub mod node_sync;
pub mod object;
pub mod patch;
pub mod pick;
pub mod pod_references;
pub mod policy_rule;
pub mod quantity;
pub mod quota;
pub mod quote;
pub mod regexp;
pub mod schema;
pub mod selector;
pub mod status;
mod string_map;
pub mod sums;
pub mod sysctl;
pub mod time;
pub mod tree;
pub mod view;
mod views;
pub mod zone;

pub use call::{Answer, Body, Call, Encoding, Event, List, Options, PatchKind, Reply, Target, User, Verb};
pub use field::FieldErrors;
pub use gvk::Gvk;
pub use intstr::IntOrString;
pub use key::{GroupResource, Key, Revision};
pub use kind::Kind;
pub use meta::{Meta, OwnerReference};
pub use object::{Object, ObjectRef, View};
pub use quantity::Quantity;
pub use quote::Quoted;
pub use status::{Reason, Status};
pub use string_map::StringMap;
pub use time::Timestamp;
pub use tree::{Tree, TreePath};
