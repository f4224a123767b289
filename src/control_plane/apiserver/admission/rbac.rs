//! RBAC privilege escalation prevention: see [`crate::authz::check_write`].

use super::Attributes;
use super::plugin::Plugin;
use crate::authz::check_write;
use skiff_object::Status;
use skiff_object::tree::Tree;

pub struct NoEscalation;

impl Plugin for NoEscalation {
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        match object {
            Some(object) => check_write(on.authz, on.user, on.target, object, on.old),
            None => Ok(()),
        }
    }
}
