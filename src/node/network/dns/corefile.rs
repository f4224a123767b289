//! Parser of the Corefile syntax: directives with arguments and nested blocks. Pure.

/// A line and its optional block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directive {
    pub line: usize,
    /// The name, then the arguments.
    pub words: Vec<String>,
    pub block: Vec<Directive>,
}

impl Directive {
    pub fn name(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    pub fn args(&self) -> &[String] {
        self.words.get(1..).unwrap_or_default()
    }
}

/// A syntax error and its location.
#[derive(Debug, PartialEq, Eq)]
pub struct SyntaxError {
    pub line: usize,
    pub why: &'static str,
}

/// Parses a Corefile. Braces are separate tokens and may appear anywhere.
pub fn parse(text: &str) -> Result<Vec<Directive>, SyntaxError> {
    // Stack of open blocks, each with the directive that opened it.
    let mut open: Vec<(Directive, Vec<Directive>)> = Vec::new();
    let mut done: Vec<Directive> = Vec::new();
    let mut current = Directive::default();
    for (index, content) in text.lines().enumerate() {
        let line = index + 1;
        for word in words(content).ok_or(SyntaxError { line, why: "a quote is not closed" })? {
            match word.as_str() {
                "{" => {
                    if current.words.is_empty() {
                        return Err(SyntaxError { line, why: "a block has no name" });
                    }
                    open.push((std::mem::take(&mut current), std::mem::take(&mut done)));
                }
                "}" => {
                    finish(&mut current, &mut done);
                    let (mut owner, before) =
                        open.pop().ok_or(SyntaxError { line, why: "unexpected closing brace" })?;
                    owner.block = std::mem::replace(&mut done, before);
                    done.push(owner);
                }
                _ => {
                    if current.words.is_empty() {
                        current.line = line;
                    }
                    current.words.push(word);
                }
            }
        }
        // A trailing comma continues a list of zones.
        if !current.words.last().is_some_and(|word| word.ends_with(',')) {
            finish(&mut current, &mut done);
        }
    }
    finish(&mut current, &mut done);
    match open.pop() {
        None => Ok(done),
        Some((owner, _)) => Err(SyntaxError { line: owner.line, why: "the block is not closed" }),
    }
}

fn finish(current: &mut Directive, done: &mut Vec<Directive>) {
    if !current.words.is_empty() {
        done.push(std::mem::take(current));
    }
}

/// The words of a line, up to a comment; `None` if a quote is not closed.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() && !rest.starts_with('#') {
        let Some(quoted) = rest.strip_prefix('"') else {
            let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            words.push(rest[..end].to_owned());
            rest = rest[end..].trim_start();
            continue;
        };
        let (mut word, mut chars) = (String::new(), quoted.char_indices());
        let end = loop {
            match chars.next()? {
                (at, '"') => break at,
                (_, '\\') => match chars.next()?.1 {
                    '"' => word.push('"'),
                    other => word.extend(['\\', other]),
                },
                (_, other) => word.push(other),
            }
        };
        words.push(word);
        rest = quoted[end + 1..].trim_start();
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(directives: &[Directive]) -> String {
        let one = |directive: &Directive| match directive.block.as_slice() {
            [] => directive.words.join(" "),
            block => format!("{} {{{}}}", directive.words.join(" "), show(block)),
        };
        directives.iter().map(one).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn directives_have_words_and_blocks() {
        let text = "
# a zone
example.com, example.org:53 {
    forward . 10.0.0.1 {   # sequential
        policy sequential
    }\r
    rewrite name regex (.*)\\.a {1}.b
    log . \"a \\\"b\\\"\"
}
cache 30";
        let wanted = "example.com, example.org:53 {forward . 10.0.0.1 {policy sequential}; \
                      rewrite name regex (.*)\\.a {1}.b; log . a \"b\"}; cache 30";
        let read = parse(text).unwrap();
        assert_eq!(show(&read), wanted);
        assert_eq!((read[0].line, read[0].block[1].line, read[1].name()), (3, 7, "cache"));
    }

    #[test]
    fn syntax_errors_name_their_line() {
        assert_eq!(parse("a {\nb"), Err(SyntaxError { line: 1, why: "the block is not closed" }));
        assert_eq!(parse("a\n}"), Err(SyntaxError { line: 2, why: "unexpected closing brace" }));
        assert_eq!(parse("a \"b"), Err(SyntaxError { line: 1, why: "a quote is not closed" }));
        assert_eq!(parse("{"), Err(SyntaxError { line: 1, why: "a block has no name" }));
    }
}
