//! A pod as its node reads it: the specification, its resources, and the data that it refers to.

pub mod downward;
pub mod huge_pages;
pub mod qos;
pub mod sources;
pub mod spec;
pub mod totals;
