//! Admission webhooks.
//!
//! [`rules`] matches requests and [`review`] interprets responses; both are pure. [`call`] sends the requests.
//! Admission configuration objects are exempt, so a broken webhook can always be removed.

pub(crate) mod call;
mod dispatch;
pub(crate) mod review;
pub(crate) mod rules;

pub(crate) use call::WebhookClient;
pub(crate) use call::{Backend, authorities, by_dialer};
