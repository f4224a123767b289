//! `$(NAME)` in commands, arguments, environment values and sub-paths.
//!
//! Variables can refer to each other, so each one can multiply the size of the last. All expansion has a [`Budget`].

/// Linux starts no process whose arguments and environment are larger.
const PROCESS_BYTES_MAX: usize = 6 << 20;
/// Linux's `PATH_MAX`.
const PATH_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("the size of {what} exceeds {bytes_max} bytes after expansion")]
pub struct TooLarge {
    what: &'static str,
    bytes_max: usize,
}

/// The bytes that may still be produced.
pub struct Budget {
    left: usize,
    exceeded: TooLarge,
}

impl Budget {
    pub fn for_environment() -> Self {
        Self::new("the environment", PROCESS_BYTES_MAX)
    }

    pub fn for_command() -> Self {
        Self::new("the command and its arguments", PROCESS_BYTES_MAX)
    }

    pub fn for_sub_path() -> Self {
        Self::new("subPathExpr", PATH_BYTES_MAX)
    }

    fn new(what: &'static str, bytes_max: usize) -> Self {
        Self { left: bytes_max, exceeded: TooLarge { what, bytes_max } }
    }

    pub fn spend(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.left = self.left.checked_sub(bytes).ok_or_else(|| self.exceeded.clone())?;
        Ok(())
    }

    /// Expands `$(NAME)`. Unknown references are kept, and `$$` is an escaped `$`.
    pub fn expand<'v>(&mut self, text: &str, lookup: impl Fn(&str) -> Option<&'v str>) -> Result<String, TooLarge> {
        let mut out = String::with_capacity(text.len());
        for piece in pieces(text) {
            let value = piece.name.and_then(&lookup).unwrap_or(piece.text);
            self.spend(value.len())?;
            out.push_str(value);
        }
        Ok(out)
    }

    pub fn expand_all<'v>(
        &mut self,
        words: &[String],
        lookup: impl Fn(&str) -> Option<&'v str>,
    ) -> Result<Vec<String>, TooLarge> {
        words.iter().map(|word| self.expand(word, &lookup)).collect()
    }
}

/// The names that `text` refers to.
pub fn references(text: &str) -> impl Iterator<Item = &str> {
    pieces(text).filter_map(|piece| piece.name)
}

/// Literal text or a reference.
struct Piece<'t> {
    /// What the piece stands for, unless it refers to a known variable.
    text: &'t str,
    name: Option<&'t str>,
}

fn pieces(text: &str) -> impl Iterator<Item = Piece<'_>> {
    // Without this, each `$(` after the last `)` would search to the end.
    let last_close = text.rfind(')');
    let mut at = 0;

    std::iter::from_fn(move || {
        let rest = &text[at..];
        let (piece, len) = match rest.as_bytes() {
            [] => return None,
            [b'$', b'$', ..] => (Piece { text: "$", name: None }, 2),
            [b'$', b'(', ..] if last_close > Some(at) => {
                let close = rest.find(')')?;
                (Piece { text: &rest[..=close], name: Some(&rest[2..close]) }, close + 1)
            }
            _ => {
                let len = rest.find('$').unwrap_or(rest.len()).max(1);
                (Piece { text: &rest[..len], name: None }, len)
            }
        };
        at += len;
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_names_are_replaced_and_the_rest_is_left() {
        let lookup = |name: &str| (name == "A").then_some("x");
        for (text, wanted) in [
            ("$(A)-$(A)", "x-x"),
            ("$(B) $$(A) $A $", "$(B) $(A) $A $"),
            ("$(A", "$(A"),
            ("$$$(A)", "$x"),
            ("$($(A))", "$($(A))"),
            ("ü$ü$()", "ü$ü$()"),
        ] {
            assert_eq!(Budget::for_command().expand(text, lookup).unwrap(), wanted);
        }
    }

    #[test]
    fn all_words_share_one_budget() {
        let value = "x".repeat(1 << 20);
        let expand = |count: usize| Budget::for_command().expand_all(&vec!["$(A)".into(); count], |_| Some(&value));

        assert!(expand(6).is_ok());
        let message = "the size of the command and its arguments exceeds 6291456 bytes after expansion";
        assert_eq!(expand(7).unwrap_err().to_string(), message);
    }
}
