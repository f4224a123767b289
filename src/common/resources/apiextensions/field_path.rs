//! Paths such as `.spec['a.b'].c` that refer to a field of a schema.

use skiff_object::tree::{Tree, TreePath};

/// The names in `path` and the schema of the field that it refers to; fails with upstream's message.
pub fn resolve<'s>(path: &str, schema: &'s Tree, allows_brackets: bool) -> Result<(Vec<String>, &'s Tree), String> {
    const END: &str = "unexpected end of JSON path";
    let (mut steps, mut schema, mut rest) = (Vec::new(), schema, path);
    while let Some(start) = token(&mut rest) {
        let name = match start {
            "[" if !allows_brackets => return Err("array notation is not allowed".to_owned()),
            "[" => unquoted(token(&mut rest).ok_or(END)?)?,
            "." => token(&mut rest).ok_or(END)?.to_owned(),
            other => return Err(format!("expected [ or . but got: {other}")),
        };
        schema = child(schema, &name).ok_or("does not refer to a valid field")?;
        steps.push(name);
        if start == "[" {
            match token(&mut rest).ok_or(END)? {
                "]" => (),
                other => return Err(format!("expected ] but got {other}")),
            }
        }
    }
    Ok((steps, schema))
}

fn child<'s>(schema: &'s Tree, name: &str) -> Option<&'s Tree> {
    match schema.map("properties").filter(|fields| !fields.is_empty()) {
        Some(fields) => fields.get(name),
        None => schema.get("additionalProperties").filter(|values| values.is_object()),
    }
}

/// Takes the next token: `.`, `[`, `]`, a string in single quotes, or anything up to one of the former.
fn token<'p>(rest: &mut &'p str) -> Option<&'p str> {
    let text = *rest;
    let end = match text.find(['.', '[', ']']) {
        _ if text.is_empty() => return None,
        _ if text.starts_with('\'') => {
            let ends = |at: &usize| *at > 0 && !text[..*at].ends_with('\\');
            text.match_indices('\'').map(|(at, _)| at).find(ends).map_or(text.len(), |at| at + 1)
        }
        Some(0) => 1,
        Some(at) => at,
        None => text.len(),
    };
    let (token, after) = text.split_at(end);
    *rest = after;
    Some(token)
}

fn unquoted(token: &str) -> Result<String, String> {
    let inner = token.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    let inner = inner.ok_or_else(|| format!("expected single quoted string but got {token}"))?;
    let (mut name, mut chars) = (String::new(), inner.chars());
    while let Some(c) = chars.next() {
        name.push(match c {
            '\\' => match chars.next() {
                Some('a') => '\u{7}',
                Some('b') => '\u{8}',
                Some('f') => '\u{c}',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some('v') => '\u{b}',
                other => other.unwrap_or('\\'),
            },
            c => c,
        });
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn paths_resolve_through_properties_and_maps() {
        let schema = json!({"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"a.b": {"type": "string"}}},
            "map": {"type": "object", "additionalProperties": {"type": "integer"}},
        }});
        let found = |path: &str| resolve(path, &schema, true).map(|(_, schema)| schema.text("type").to_owned());
        for (path, kind) in
            [(".spec", "object"), (".spec['a.b']", "string"), (".map.any", "integer"), (".map['x']", "integer")]
        {
            assert_eq!(found(path).as_deref(), Ok(kind), "{path}");
        }
        for (path, why) in [
            ("spec", "expected [ or . but got: spec"),
            (".spec.", "unexpected end of JSON path"),
            (".spec.c", "does not refer to a valid field"),
            (".spec['a.b'", "unexpected end of JSON path"),
            (".spec[a.b]", "expected single quoted string but got a"),
            (".map.any.more", "does not refer to a valid field"),
            (".spec]", "expected [ or . but got: ]"),
        ] {
            assert_eq!(found(path), Err(why.to_owned()), "{path}");
        }
        assert_eq!(resolve(".spec['a.b']", &schema, false).unwrap_err(), "array notation is not allowed");
    }
}
