//! Admission webhooks.
//!
//! [`rules`] matches requests and [`review`] interprets responses; both are pure. [`call`] sends the requests.
//! Admission configuration objects are exempt, so a broken webhook can always be removed.

pub mod call;
mod dispatch;
pub mod review;
pub mod rules;

pub use call::WebhookClient;
pub(crate) use call::{Backend, authorities, by_dialer};
