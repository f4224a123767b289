//! `kubectl wait`.

use std::time::{Duration, Instant};

use crate::fields::go_value;
use crate::prelude::*;
use skiff_object::jsonpath::{Path, syntax};

pub const COMMANDS: &[Command] = &[Command {
    name: "wait",
    usage: select::USAGE,
    about: "Wait for objects to reach a state",
    flags: &[FLAGS, FILES, SELECTOR, FIELD_SELECTOR, ALL, ALL_NAMESPACES, OUTPUT],
    run,
}];

const FLAGS: &str = "
    --for=STATE  create, delete, condition=NAME[=STATUS] or jsonpath={PATH}[=VALUE]; repeatable
    --timeout=DURATION  Time to wait; 0 checks once [default: 30s]";

enum Goal<'a> {
    Created,
    Deleted,
    Condition { name: &'a str, status: &'a str },
    Field(Path, Option<&'a str>),
}

fn run(cx: &Context) -> Result<()> {
    cx.required("for")?;
    let goals = cx.all("for").into_iter().map(Goal::parse).collect::<Result<Vec<_>>>()?;
    let deadline = Some(Instant::now() + cx.duration("timeout").unwrap_or(Duration::from_secs(30)));
    let (printer, references) = (Printer::new(cx)?, select::references(cx, &cx.words, false)?);
    let awaits_deletion = goals.iter().any(|goal| matches!(goal, Goal::Deleted));
    let mut items = Vec::new();
    for reference in references {
        let is_list = reference.name().is_empty();
        if goals.iter().any(|goal| matches!(goal, Goal::Created)) {
            let request = if is_list { reference.list_request(cx) } else { watch::by_name(&reference) };
            watch::until(cx, request, deadline, &mut |object| Ok(!object.is_null()))?;
        }
        if awaits_deletion && !is_list {
            items.extend(reference.fetch_if_exists(cx)?)
        } else {
            items.extend(select::resolve(cx, &[reference]))
        }
    }
    ensure!(!items.is_empty() || awaits_deletion || cx.has_failed(), "no matching resources found");
    for item in items {
        let reached = goals.iter().try_fold(Tree::Null, |_, goal| {
            watch::until(cx, watch::by_name(&item), deadline, &mut |now| goal.is_met(&item, now))
        });
        if let Some(object) = cx.report(reached.map_err(|error| watch::name_timeout(error, &item))) {
            printer.print(if object.is_null() { &item } else { &object }, "condition met")?;
        }
    }
    Ok(())
}

impl<'a> Goal<'a> {
    fn parse(text: &'a str) -> Result<Self> {
        let (kind, rest) = text.split_once('=').unwrap_or((text, ""));
        Ok(match (kind.to_lowercase().as_str(), rest.is_empty()) {
            ("create", true) => Self::Created,
            ("delete", true) => Self::Deleted,
            ("condition", false) => {
                let (name, status) = rest.split_once('=').unwrap_or((rest, "true"));
                Self::Condition { name, status }
            }
            ("jsonpath", false) => match syntax::find_outside(rest, "=") {
                Some(at) => Self::Field(Path::relaxed(&rest[..at])?, Some(rest[at + 1..].trim_matches(['"', '\'']))),
                None => Self::Field(Path::relaxed(rest)?, None),
            },
            _ => bail!("unrecognized condition: {text:?}"),
        })
    }

    fn is_met(&self, first: &Tree, now: &Tree) -> Result<bool> {
        Ok(match self {
            Self::Created => true,
            Self::Deleted => now.text("metadata.uid") != first.text("metadata.uid"),
            Self::Condition { name, status } => now.items("status.conditions").iter().any(|condition| {
                let observed = condition.int("observedGeneration").or(now.int("status.observedGeneration"));
                condition.text("type").eq_ignore_ascii_case(name)
                    && condition.text("status").eq_ignore_ascii_case(status)
                    && observed.is_none_or(|observed| observed >= now.number("metadata.generation"))
            }),
            Self::Field(path, wanted) => match (path.find(now, false).unwrap_or_default().as_slice(), wanted) {
                ([], _) => false,
                (_, None) => true,
                ([value], Some(wanted)) if !value.is_array() && !value.is_object() => {
                    go_value(value).trim() == wanted.trim()
                }
                _ => bail!("the jsonpath must lead to one string, number or boolean"),
            },
        })
    }
}
