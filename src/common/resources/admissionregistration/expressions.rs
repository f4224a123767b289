//! Validation of the CEL expressions of policies and webhooks: they compile and have the expected type.

use crate::check::{Field, at};
use skiff_object::cel::{Program, Scope, Type};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

/// The types that an expression may have, as error messages call them.
pub type Wanted = &'static [&'static str];

pub const BOOL: Wanted = &["bool"];
pub const STRING: Wanted = &["string"];
pub const TEXT_OR_NOTHING: Wanted = &["string", "null_type"];
pub const OBJECT: Wanted = &["Object"];
pub const PATCHES: Wanted = &["list(JSONPatch)"];
const ANYTHING: Wanted = &[];

/// Compiles the expressions of one policy or webhook with the variables that they may use.
pub struct Expressions {
    scope: Scope<'static>,
    is_off: bool,
}

impl Expressions {
    /// For a policy. Expressions that did not change are not validated again, so that an update can still
    /// remove finalizers after the rules for expressions changed.
    pub fn of_policy(new: &Tree, old: Option<&Tree>) -> Self {
        let is_off = old.is_some_and(|old| at(new, "spec") == at(old, "spec"));
        Self { is_off, ..Self::new(new.has("spec.paramKind")) }
    }

    pub fn new(has_params: bool) -> Self {
        let mut names = vec![
            ("object", Type::Dyn),
            ("oldObject", Type::Dyn),
            ("request", request()),
            ("namespaceObject", namespace()),
            (AUTHORIZER, Type::authorizer()),
        ];
        if has_params {
            names.push(("params", Type::Dyn));
        }
        let names = names.into_iter().map(|(name, of)| (name.to_owned(), of)).collect();
        Self { scope: Scope { names }, is_off: false }
    }

    /// Compiles an expression that has to have one of the types `wanted`.
    pub fn check(&self, place: &Field, wanted: Wanted, errors: &mut FieldErrors) {
        self.compile(place, &self.scope, wanted, errors);
    }

    /// Like `check`, with surrounding white space removed.
    pub fn check_trimmed(&self, place: &Field, wanted: Wanted, errors: &mut FieldErrors) {
        let trimmed = Tree::from(place.str().trim());
        self.compile(&Field::new(&trimmed, &*place.path), &self.scope, wanted, errors);
    }

    /// Compiles a message expression, which cannot use the authorizer.
    pub fn check_message(&self, place: &Field, errors: &mut FieldErrors) {
        let mut scope = self.scope.clone();
        scope.names.retain(|(name, _)| name != AUTHORIZER);
        self.compile(place, &scope, STRING, errors);
    }

    /// Declares `variables`, which following expressions may use.
    pub fn compose(&mut self) {
        let names = &mut self.scope.names;
        if !names.iter().any(|(known, _)| known == VARIABLES) {
            names.push((VARIABLES.to_owned(), Type::Names(Vec::new())));
        }
    }

    /// Compiles a variable, which following expressions may use.
    pub fn declare(&mut self, name: &str, place: &Field, errors: &mut FieldErrors) {
        self.compose();
        // An invalid variable gets a dynamic type, so that its uses cause no further errors.
        let of = self.compile(place, &self.scope, ANYTHING, errors).unwrap_or(Type::Dyn);
        if let Some((_, Type::Names(known))) = self.scope.names.iter_mut().find(|(known, _)| known == VARIABLES) {
            known.push((name.to_owned(), of));
        }
    }

    /// The type of the expression; `None` if it is invalid.
    fn compile(
        &self,
        place: &Field,
        scope: &Scope<'static>,
        wanted: Wanted,
        errors: &mut FieldErrors,
    ) -> Option<Type<'static>> {
        let source = place.str();
        if self.is_off || source.trim().is_empty() {
            return None;
        }
        match Program::compile_typed(source, scope) {
            Ok((_, of)) => {
                if let Some(why) = mismatch(&of, wanted) {
                    place.invalid_text(errors, why);
                }
                Some(of)
            }
            Err(why) => {
                place.invalid_text(errors, format!("compilation failed: {why}"));
                None
            }
        }
    }
}

const AUTHORIZER: &str = "authorizer";
const VARIABLES: &str = "variables";

/// The error message for an expression that does not have the type `wanted`.
fn mismatch(of: &Type<'_>, wanted: Wanted) -> Option<String> {
    let own = of.result_name();
    if wanted.is_empty() || of.is_unknown() || wanted.contains(&own.as_str()) {
        return None;
    }
    Some(match wanted {
        [one] => format!("must evaluate to {one} but got {own}"),
        many => format!("must evaluate to one of [{}] but got {own}", many.join(" ")),
    })
}

fn names(fields: Vec<(&str, Type<'static>)>) -> Type<'static> {
    Type::Names(fields.into_iter().map(|(name, of)| (name.to_owned(), of)).collect())
}

fn list_of(of: Type<'static>) -> Type<'static> {
    Type::List(Box::new(of))
}

fn map_of(of: Type<'static>) -> Type<'static> {
    Type::Map(Box::new(Type::String), Box::new(of))
}

fn request() -> Type<'static> {
    use Type::{Bool, Dyn, String};
    let what = |last| names(vec![("group", String), ("version", String), (last, String)]);
    let user = names(vec![
        ("username", String),
        ("uid", String),
        ("groups", list_of(String)),
        ("extra", map_of(list_of(String))),
    ]);
    names(vec![
        ("kind", what("kind")),
        ("resource", what("resource")),
        ("subResource", String),
        ("requestKind", what("kind")),
        ("requestResource", what("resource")),
        ("requestSubResource", String),
        ("name", String),
        ("namespace", String),
        ("operation", String),
        ("userInfo", user),
        ("dryRun", Bool),
        ("options", Dyn),
    ])
}

fn namespace() -> Type<'static> {
    use Type::{Int, String, Timestamp};
    let metadata = names(vec![
        ("name", String),
        ("generateName", String),
        ("namespace", String),
        ("labels", map_of(String)),
        ("annotations", map_of(String)),
        ("UID", String),
        ("creationTimestamp", Timestamp),
        ("deletionGracePeriodSeconds", Int),
        ("deletionTimestamp", Timestamp),
        ("generation", Int),
        ("resourceVersion", String),
        ("finalizers", list_of(String)),
    ]);
    let condition = names(vec![
        ("status", String),
        ("type", String),
        ("lastTransitionTime", Timestamp),
        ("message", String),
        ("reason", String),
    ]);
    names(vec![
        ("metadata", metadata),
        ("spec", names(vec![("finalizers", list_of(String))])),
        ("status", names(vec![("conditions", list_of(condition)), ("phase", String)])),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(source: &str, wanted: Wanted) -> Vec<String> {
        let mut errors = FieldErrors::default();
        let tree = Tree::from(source);
        Expressions::new(false).check(&Field::root(&tree), wanted, &mut errors);
        errors.list.into_iter().map(|error| error.body.to_string()).collect()
    }

    #[test]
    fn expressions_must_have_the_expected_result_type() {
        for (source, wanted) in [
            ("object.spec.x == 1 && request.userInfo.groups.exists(g, g == 'a')", BOOL),
            ("object.spec.flag == true", BOOL),
            ("object.?spec.?flag.orValue(false) || bool(object.x)", BOOL),
            ("object.spec.items.map(i, quantity(i.size)).all(q, q.isGreaterThan(quantity('1')))", BOOL),
            ("object.spec.names.filter(n, n.startsWith('a')).size() + 1 > 2", BOOL),
            ("'a: ' + object.metadata.name", STRING),
            ("string(object.spec.replicas + 1)", STRING),
            ("['a', 'b'].join('-')", STRING),
            ("namespaceObject.metadata.labels['a']", STRING),
            ("null", TEXT_OR_NOTHING),
            ("Object{spec: Object.spec{replicas: 1}}", OBJECT),
            ("[JSONPatch{op: 'remove', path: '/a'}]", PATCHES),
            ("has(object.x) ? [JSONPatch{op: 'remove', path: '/x'}] : []", PATCHES),
            ("authorizer.requestResource.check('get').allowed()", BOOL),
        ] {
            assert!(messages(source, wanted).is_empty(), "{source}: {:?}", messages(source, wanted));
        }
        for (source, wanted, message) in [
            ("1", BOOL, "Invalid value: \"1\": must evaluate to bool but got int"),
            ("1", TEXT_OR_NOTHING, "Invalid value: \"1\": must evaluate to one of [string null_type] but got int"),
            ("true", OBJECT, "Invalid value: \"true\": must evaluate to Object but got bool"),
            ("1", PATCHES, "Invalid value: \"1\": must evaluate to list(JSONPatch) but got int"),
            ("[]", PATCHES, "Invalid value: \"[]\": must evaluate to list(JSONPatch) but got list(dyn)"),
            ("object.spec.flag", BOOL, "Invalid value: \"object.spec.flag\": must evaluate to bool but got dyn"),
            (
                "object.metadata.name",
                TEXT_OR_NOTHING,
                "Invalid value: \"object.metadata.name\": must evaluate to one of [string null_type] but got dyn",
            ),
            (
                "object.?spec.?flag.orValue(false)",
                BOOL,
                "Invalid value: \"object.?spec.?flag.orValue(false)\": must evaluate to bool but got dyn",
            ),
            (
                "quantity('1')",
                BOOL,
                "Invalid value: \"quantity('1')\": must evaluate to bool but got kubernetes.Quantity",
            ),
        ] {
            assert_eq!(messages(source, wanted), [message], "{source}");
        }
    }

    #[test]
    fn variables_are_visible_only_after_their_declaration() {
        let mut expressions = Expressions::new(false);
        let messages = |expressions: &mut Expressions, name: &str, source: &str| {
            let mut errors = FieldErrors::default();
            expressions.declare(name, &Field::root(&Tree::from(source)), &mut errors);
            let body = errors.list.first().map(|error| error.body.lines().next().unwrap_or_default().to_owned());
            body.map(|body| body.rsplit_once("ERROR: <input>:").map_or(body.clone(), |(_, why)| why.to_owned()))
        };
        assert_eq!(messages(&mut expressions, "a", "variables.b").as_deref(), Some("1:10: undefined field 'b'"));
        assert_eq!(messages(&mut expressions, "b", "1"), None);
        let why = "1:13: found no matching overload for '_+_' applied to '(int, string)'";
        assert_eq!(messages(&mut expressions, "c", "variables.b + 'x'").as_deref(), Some(why));
    }

    #[test]
    fn all_compile_errors_are_reported_together() {
        assert_eq!(
            messages("params.x == request.foo", BOOL),
            [
                "Invalid value: \"params.x == request.foo\": compilation failed: ERROR: <input>:1:1: undeclared reference to \
              'params' (in container '')\n | params.x == request.foo\n | ^\nERROR: <input>:1:20: undefined field 'foo'\n \
              | params.x == request.foo\n | ...................^"
            ]
        );
    }
}
