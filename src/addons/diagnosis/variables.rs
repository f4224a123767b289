//! Mistakes in the environment of a container.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::output;
use crate::problem::Problem;
use crate::reader::Reader;
use crate::templates::Template;
use skiff_object::kind::{SECRET, SERVICE};
use skiff_object::{ObjectRef, Tree, TreePath};

/// At most this many variables and Secrets of a container are examined.
const VARIABLES_MAX: usize = 200;
const SECRETS_MAX: usize = 10;
/// At most this many references in a variable are examined.
const REFERENCES_MAX: usize = 10;

/// The kubelet expands `$(NAME)` only from the variables before it.
pub fn of_order(template: &Template<'_>) -> Option<Problem> {
    // `envFrom` comes first, and may have the name too.
    let mut containers = template.spec.items("containers").iter().filter(|it| !it.has("envFrom"));
    let (variable, name) = containers.find_map(|container| early_reference(container.items("env")))?;
    let message = format!("its variable {variable} keeps the text $({name}), because {name} is defined after it");
    Some(Problem::new("VariableNotExpanded", template.subject, &message, &format!("Move {name} before {variable}.")))
}

/// A variable, and the later one to which it refers.
fn early_reference(variables: &[Tree]) -> Option<(&str, &str)> {
    let variables = &variables[..variables.len().min(VARIABLES_MAX)];
    // In reverse, so that the first definition of a name remains.
    let positions: HashMap<&str, usize> =
        variables.iter().enumerate().rev().map(|(at, it)| (it.text("name"), at)).collect();

    variables.iter().enumerate().find_map(|(at, variable)| {
        let value = variable.text("value");
        let starts = value.match_indices("$(").filter(|(start, _)| !value[..*start].ends_with('$'));
        let mut names =
            starts.take(REFERENCES_MAX).filter_map(|(start, _)| Some(value[start + 2..].split_once(')')?.0));
        let is_later = |name: &&str| positions.get(name).is_some_and(|position| *position > at);
        Some((variable.text("name"), names.find(is_later)?))
    })
}

/// Nobody can type such a password. Other values, such as a key for signatures, may be anything.
pub fn of_password(reader: &Reader<'_>, template: &Template<'_>) -> Option<Problem> {
    let namespace = template.subject.key().namespace();
    let is_password = |key: &str| output::has_any(key, &["password", "passwd"]);
    let mut containers = template.spec.items("containers").iter();
    let message = containers.find_map(|container| of_line_break(reader, namespace, container, is_password))?;
    let remedy = "Write the value again, with `stringData` or `echo -n`. A database may have stored it as it is.";
    Some(Problem::new("PasswordHasLineBreak", template.subject, &message, remedy))
}

/// A sentence for the remedy, if the environment of `container` explains what it wrote.
pub fn hint(reader: &Reader<'_>, pod: &ObjectRef, container: &Tree, output: &str) -> Option<String> {
    let namespace = pod.key().namespace();
    of_service_link(reader, namespace, output).or_else(|| {
        let may_be_about_a_value = output::has_refused_login(output) || output::has_any(output, &["\\n", "invalid"]);
        may_be_about_a_value.then(|| of_line_break(reader, namespace, container, |_| true))?
    })
}

/// Each Service of the namespace sets `NAME_PORT=tcp://ADDRESS:PORT`, which a program may take for its own setting.
fn of_service_link(reader: &Reader<'_>, namespace: &str, output: &str) -> Option<String> {
    let address = output.split_once("tcp://")?.1.split(':').next()?;
    let services = reader.list(&SERVICE, namespace)?;
    let service = services.iter().find(|service| reader.tree(service).text("spec.clusterIP") == address)?;
    let name = service.key().name();
    let variable = name.to_ascii_uppercase().replace('-', "_");
    Some(format!("The Service {name} gives it the variable {variable}_PORT. Set `enableServiceLinks: false`."))
}

/// `echo secret | base64` adds one.
fn of_line_break(reader: &Reader<'_>, namespace: &str, container: &Tree, matters: fn(&str) -> bool) -> Option<String> {
    let single = container.items("env").iter().filter_map(|variable| variable.at("valueFrom.secretKeyRef"));
    let whole = container.items("envFrom").iter().filter_map(|source| source.at("secretRef"));

    single.chain(whole).take(SECRETS_MAX).find_map(|reference| {
        let name = reference.text("name");
        let secret = reader.tree(reader.find(&SECRET, namespace, name).found()?);
        let is_used = |key: &str| (!reference.has("key") || reference.text("key") == key) && matters(key);
        let (key, _) = secret.map("data")?.iter().find(|(key, value)| is_used(key) && is_one_line_with_break(value))?;
        Some(format!("The value of {key} in the Secret {name} ends with a line break, which the program gets too."))
    })
}

fn is_one_line_with_break(encoded: &Tree) -> bool {
    let decoded = encoded.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
    decoded.is_some_and(|value| value.strip_suffix(b"\n").is_some_and(|line| !line.contains(&b'\n')))
}
