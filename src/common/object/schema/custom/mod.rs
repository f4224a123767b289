//! The OpenAPI v3 schemas of custom resources.
//!
//! [`Props`] is a parsed JSON schema. It drives the [`Types`](super::Types) for apply and OpenAPI, pruning and
//! defaulting ([`settle`]), and value validation ([`validate`]). The CustomResourceDefinition rules validate the
//! schemas themselves.

mod change;
mod format;
mod lists;
mod props;
mod settle;
mod types;
mod values;

pub use change::{OldItems, is_unchanged};
pub(crate) use format::fits as fits_format;
pub use format::is_supported as is_supported_format;
pub use lists::check_lists;
pub(crate) use props::Additional;
pub use props::{Props, Rule};
pub use settle::{prune, settle};
pub use types::types_of;
pub use values::validate;

use std::fmt::Write as _;

/// A number as Go prints it with `%v`.
pub(crate) fn go_number(value: f64) -> String {
    let magnitude = value.abs();
    if value == 0.0 || (1e-4..1e21).contains(&magnitude) {
        return value.to_string();
    }
    let text = format!("{value:e}");
    let Some((digits, exponent)) = text.split_once('e') else { return text };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let mut out = digits.to_owned();
    let _ = write!(out, "e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs());
    out
}
