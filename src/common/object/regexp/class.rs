//! Character classes: ranges, groups by name, Unicode categories and scripts.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

/// Scripts that Go finds by name; those of several words are not among them.
const SCRIPTS: &str = "Adlam Ahom Arabic Armenian Avestan Balinese Bamum Batak Bengali Bhaiksuki Bopomofo Brahmi \
    Braille Buginese Buhid Carian Chakma Cham Cherokee Chorasmian Common Coptic Cuneiform Cypriot Cyrillic Deseret \
    Devanagari Dogra Duployan Elbasan Elymaic Ethiopic Georgian Glagolitic Gothic Grantha Greek Gujarati Gurmukhi Han \
    Hangul Hanunoo Hatran Hebrew Hiragana Inherited Javanese Kaithi Kannada Katakana Kawi Kharoshthi Khmer Khojki \
    Khudawadi Lao Latin Lepcha Limbu Lisu Lycian Lydian Mahajani Makasar Malayalam Mandaic Manichaean Marchen \
    Medefaidrin Miao Modi Mongolian Mro Multani Myanmar Nabataean Nandinagari Newa Nko Nushu Ogham Oriya Osage Osmanya \
    Palmyrene Phoenician Rejang Runic Samaritan Saurashtra Sharada Shavian Siddham Sinhala Sogdian Soyombo Sundanese \
    Syriac Tagalog Tagbanwa Takri Tamil Tangsa Tangut Telugu Thaana Thai Tibetan Tifinagh Tirhuta Toto Ugaritic Vai \
    Vithkuqi Wancho Yezidi Yi";

/// General categories, each with its long names.
const CATEGORIES: &str = "C Other|Cc Control cntrl|Cf Format|Cn Unassigned|Co PrivateUse|Cs Surrogate|L Letter|\
    LC CasedLetter|Ll LowercaseLetter|Lm ModifierLetter|Lo OtherLetter|Lt TitlecaseLetter|Lu UppercaseLetter|\
    M Mark CombiningMark|Mc SpacingMark|Me EnclosingMark|Mn NonspacingMark|N Number|Nd DecimalNumber digit|\
    Nl LetterNumber|No OtherNumber|P Punctuation punct|Pc ConnectorPunctuation|Pd DashPunctuation|\
    Pe ClosePunctuation|Pf FinalPunctuation|Pi InitialPunctuation|Po OtherPunctuation|Ps OpenPunctuation|S Symbol|\
    Sc CurrencySymbol|Sk ModifierSymbol|Sm MathSymbol|So OtherSymbol|Z Separator|Zl LineSeparator|\
    Zp ParagraphSeparator|Zs SpaceSeparator";

/// The ranges of `[:name:]`, as pairs of first and last characters.
const POSIX: &[(&str, &str)] = &[
    ("alnum", "09AZaz"),
    ("alpha", "AZaz"),
    ("ascii", "\0\x7f"),
    ("blank", "\t\t  "),
    ("cntrl", "\0\x1f\x7f\x7f"),
    ("digit", "09"),
    ("graph", "!~"),
    ("lower", "az"),
    ("print", " ~"),
    ("punct", "!/:@[`{~"),
    ("space", "\t\r  "),
    ("upper", "AZ"),
    ("word", "09AZ__az"),
    ("xdigit", "09AFaf"),
];

/// A class while its members are collected.
#[derive(Default)]
pub struct Members {
    ranges: Vec<ClassUnicodeRange>,
    /// Members that case folding has been applied to.
    folded: Vec<ClassUnicodeRange>,
}

impl Members {
    /// Skips surrogates, which cannot occur in text.
    pub fn add(&mut self, first: u32, last: u32) {
        for (low, high) in [(first, last.min(0xD7FF)), (first.max(0xE000), last)] {
            if let (true, Some(low), Some(high)) = (low <= high, char::from_u32(low), char::from_u32(high)) {
                self.ranges.push(ClassUnicodeRange::new(low, high));
            }
        }
    }

    pub(crate) fn add_class(&mut self, class: &ClassUnicode) {
        self.folded.extend(class.ranges());
    }

    pub fn finish(self, fold: bool) -> ClassUnicode {
        let mut class = ClassUnicode::new(self.ranges);
        if fold {
            class.case_fold_simple();
        }
        class.union(&ClassUnicode::new(self.folded));
        class
    }
}

/// The class `\d`, `\s`, `\w` or its complement.
pub fn perl(letter: char, fold: bool) -> Option<ClassUnicode> {
    let ranges = match letter.to_ascii_lowercase() {
        'd' => "09",
        's' => "\t\n\x0c\r  ",
        'w' => "09AZ__az",
        _ => return None,
    };
    Some(group(ranges, letter.is_ascii_uppercase(), fold))
}

/// The class `[:name:]` or `[:^name:]`.
pub fn posix(name: &str, fold: bool) -> Option<ClassUnicode> {
    let plain = name.strip_prefix('^').unwrap_or(name);
    let (_, ranges) = POSIX.iter().find(|(known, _)| *known == plain)?;
    Some(group(ranges, plain != name, fold))
}

fn group(ranges: &str, negated: bool, fold: bool) -> ClassUnicode {
    let ends: Vec<char> = ranges.chars().collect();
    complete(ClassUnicode::new(ends.chunks(2).map(|ends| ClassUnicodeRange::new(ends[0], ends[1]))), negated, fold)
}

fn complete(mut class: ClassUnicode, negated: bool, fold: bool) -> ClassUnicode {
    if fold {
        class.case_fold_simple();
    }
    if negated {
        class.negate();
    }
    class
}

/// The class `\p{name}`, or `\P{name}` if `negated`.
pub fn unicode(name: &str, negated: bool, fold: bool) -> Option<ClassUnicode> {
    let (plain, negated) = name.strip_prefix('^').map_or((name, negated), |plain| (plain, !negated));
    // Go ignores case, spaces, dashes and underscores in names.
    let plain: String = plain.chars().filter(|c| !matches!(c, '_' | '-' | ' ')).collect();
    let is_it = |known: &str| known.eq_ignore_ascii_case(&plain);
    let category = CATEGORIES.split('|').find(|names| names.split(' ').any(is_it));
    let property = match category.and_then(|names| names.split(' ').next()) {
        Some("Cs") => return Some(complete(ClassUnicode::empty(), negated, fold)),
        Some(category) => format!(r"\p{{gc={category}}}"),
        None if SCRIPTS.split(' ').any(is_it) => format!(r"\p{{sc={plain}}}"),
        None if ["Any", "Assigned", "ASCII"].into_iter().any(is_it) => format!(r"\p{{{plain}}}"),
        None => return None,
    };
    let class = match regex_syntax::parse(&property).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(class)) => class,
        HirKind::Literal(one) => {
            let text = std::str::from_utf8(&one.0).ok()?;
            ClassUnicode::new(text.chars().map(|c| ClassUnicodeRange::new(c, c)))
        }
        _ => return None,
    };
    Some(complete(class, negated, fold))
}
