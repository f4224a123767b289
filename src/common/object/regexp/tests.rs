//! Tests that compare results with Go 1.26.

use super::*;

#[track_caller]
fn matches(pattern: &str, yes: &[&str], no: &[&str]) {
    let compiled = Regexp::new(pattern).unwrap();
    for (text, expected) in yes.iter().map(|text| (text, true)).chain(no.iter().map(|text| (text, false))) {
        assert_eq!(compiled.is_match(text), expected, "{pattern} on {text:?}");
    }
}

#[test]
fn patterns_have_go_semantics() {
    matches("^(?i)(abort|warn)?$", &["", "Abort", "WARN"], &["abort "]);
    matches(r"^[^[\]]+$", &["a"], &["[", "]", ""]);
    matches("^[a&&b]$", &["a", "&", "b"], &["&&"]);
    matches(r"^[\w.[:^ascii:]-]$", &["é", "-", "_"], &["["]);
    matches("^a{,2}$", &["a{,2}"], &["aa"]);
    matches("^x{2,3}?$", &["xx", "xxx"], &["x"]);
    matches(r"^\p{Lu}\pL*\P{^Greek}$", &["Éaσ"], &["éaσ", "Éaa"]);
    matches(r"^(?i)\w\W$", &["k!", "\u{212a}!"], &["é!", "!k"]);
    matches(r"^\w\s\d$", &["a 1"], &["é 1", "a\u{a0}1", "a 1\n"]);
    matches(r"(?m)^\Qa.b\E$", &["x\na.b\n"], &["axb"]);
    matches(r"\x41\x{1F600}\102", &["A😀B"], &[]);
    matches(r"(?s:.)(?P<n>.)(?-s).", &["\nab"], &["ab", "\n\nb"]);
    matches(r"\bé", &["aé"], &["é"]);
    let all = |pattern: &str, text| Regexp::new(pattern).unwrap().find_all(text).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(all("a*", "baaé"), ["", "aa", ""]);
    assert_eq!(all("(?U)a+|b", "aab"), ["a", "a", "b"]);
}

#[test]
fn syntax_errors_match_go() {
    for (pattern, expected) in [
        ("a(b", "missing closing ): `a(b`"),
        ("a)b", "unexpected ): `a)b`"),
        ("x[a", "missing closing ]: `[a`"),
        ("x[z-a]", "invalid character class range: `z-a`"),
        (r"\p{Old_Italic}", r"invalid character class range: `\p{Old_Italic}`"),
        ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
        ("a|*", "missing argument to repetition operator: `*`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("(a{100}){11}", "invalid repeat count: `{11}`"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        ("(?P<a-b>c)", "invalid named capture: `(?P<a-b>`"),
        (r"(a)\1", r"invalid escape sequence: `\1`"),
        (r"a\", "trailing backslash at end of expression: ``"),
    ] {
        assert_eq!(check(pattern).unwrap_err().to_string(), format!("error parsing regexp: {expected}"), "{pattern}");
    }
}

#[test]
fn pattern_depth_and_size_are_limited() {
    let nested = |depth| "(".repeat(depth) + "a" + &")".repeat(depth);
    assert!(Regexp::new(&nested(999)).unwrap().is_match("a"));
    assert!(check(&nested(1000)).unwrap_err().to_string().contains("nests too deeply"));
    assert!(check(&format!("({}){{1000}}", "abcdefghij".repeat(340))).unwrap_err().to_string().contains("too large"));
}

#[test]
fn recently_used_patterns_are_cached() {
    let first = Regexp::cached("^cached$").unwrap();
    assert!(Arc::ptr_eq(&first, &Regexp::cached("^cached$").unwrap()));
    for n in 0..2 * CACHED_BYTES_MAX / ENTRY_BYTES {
        Regexp::cached(&format!("^{n}$")).unwrap();
    }
    assert!(!Arc::ptr_eq(&first, &Regexp::cached("^cached$").unwrap()));
}
