//! Helpers shared by controllers.

pub mod burst;
pub mod conditions;
pub mod hash;
pub mod history;
pub mod ownership;
pub mod pods;
pub mod replacement;
pub mod status;
pub mod unlisted;
