//! The `authorizer` variable of policy expressions, backed by the API server's authorizer.

use crate::admission::Attributes;
use skiff_object::cel::{Authorizer, Question};
use skiff_object::{Target, User};

/// Authorizes as the user of a request.
pub struct RequestAuthorizer<'a, 'b>(pub &'b Attributes<'a>);

impl Authorizer for RequestAuthorizer<'_, '_> {
    fn check(&self, question: &Question) -> (bool, String) {
        let account = question.service_account.as_ref().map(|(namespace, name)| User::service_account(namespace, name));
        let user = account.as_deref().unwrap_or(self.0.user);
        let refused = match &question.path {
            Some(path) => self.0.ask_path(user, &question.verb, path),
            None => self.0.ask_resource(
                user,
                &question.verb,
                &Target {
                    group: question.group.clone(),
                    version: "*".into(),
                    resource: question.resource.clone(),
                    namespace: question.namespace.clone(),
                    name: question.name.clone(),
                    subresource: question.subresource.clone(),
                },
            ),
        };
        match refused {
            None => (true, String::new()),
            Some(why) => (false, why),
        }
    }
}
