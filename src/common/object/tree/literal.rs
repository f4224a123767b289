//! `json!`: tree literals in JSON syntax, with embedded expressions.

/// Builds a tree from JSON syntax. Values may be expressions that implement [`ToTree`](crate::tree::ToTree),
/// and keys may be string expressions.
#[macro_export]
macro_rules! tree_literal {
    (null) => { $crate::tree::Tree::Null };
    ([ $($items:tt)* ]) => { $crate::tree_literal!(@list [] $($items)*) };
    ({}) => { $crate::tree::Tree::Object($crate::tree::Map::new()) };
    ({ $($entries:tt)+ }) => {{
        let mut map = $crate::tree::Map::new();
        $crate::tree_literal!(@map map () $($entries)+);
        $crate::tree::Tree::Object(map)
    }};
    ($value:expr) => { $crate::tree::ToTree::to_tree(&$value) };

    // List elements. Single JSON tokens are matched first, because they are not Rust expressions.
    (@list [$($done:expr,)*]) => { $crate::tree::Tree::Array(vec![$($done),*]) };
    (@list [$($done:expr,)*] null $(, $($rest:tt)*)?) => {
        $crate::tree_literal!(@list [$($done,)* $crate::tree_literal!(null),] $($($rest)*)?)
    };
    (@list [$($done:expr,)*] [$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $crate::tree_literal!(@list [$($done,)* $crate::tree_literal!([$($inner)*]),] $($($rest)*)?)
    };
    (@list [$($done:expr,)*] {$($inner:tt)*} $(, $($rest:tt)*)?) => {
        $crate::tree_literal!(@list [$($done,)* $crate::tree_literal!({$($inner)*}),] $($($rest)*)?)
    };
    (@list [$($done:expr,)*] $next:expr $(, $($rest:tt)*)?) => {
        $crate::tree_literal!(@list [$($done,)* $crate::tree_literal!($next),] $($($rest)*)?)
    };

    // Entries: tokens are collected as the key until a colon comes.
    (@map $map:ident ()) => {};
    (@map $map:ident ($key:expr) : null $(, $($rest:tt)*)?) => {
        $map.insert(($key).into(), $crate::tree_literal!(null));
        $crate::tree_literal!(@map $map () $($($rest)*)?);
    };
    (@map $map:ident ($key:expr) : [$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $map.insert(($key).into(), $crate::tree_literal!([$($inner)*]));
        $crate::tree_literal!(@map $map () $($($rest)*)?);
    };
    (@map $map:ident ($key:expr) : {$($inner:tt)*} $(, $($rest:tt)*)?) => {
        $map.insert(($key).into(), $crate::tree_literal!({$($inner)*}));
        $crate::tree_literal!(@map $map () $($($rest)*)?);
    };
    (@map $map:ident ($key:expr) : $value:expr $(, $($rest:tt)*)?) => {
        $map.insert(($key).into(), $crate::tree_literal!($value));
        $crate::tree_literal!(@map $map () $($($rest)*)?);
    };
    (@map $map:ident () $key:literal : $($rest:tt)*) => {
        $crate::tree_literal!(@map $map ($key) : $($rest)*);
    };
    (@map $map:ident () ($key:expr) : $($rest:tt)*) => {
        $crate::tree_literal!(@map $map ($key) : $($rest)*);
    };
    (@map $map:ident () $key:path : $($rest:tt)*) => {
        $crate::tree_literal!(@map $map ($key) : $($rest)*);
    };
}
