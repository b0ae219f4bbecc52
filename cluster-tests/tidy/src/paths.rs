//! The paths of Rust code, `a::b::c`, with those in groups of a `use` written out.

use super::text::{is_word, words};

/// A path as it stands in the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemPath<'a> {
    /// Its segments. The last of a glob import is `*`; a `self` at the end of a group is left out.
    pub segments: Vec<&'a str>,
    /// The name that the code uses for it: the last segment, or the one after `as`.
    pub name: &'a str,
    /// True if it stands in a `use`.
    pub is_import: bool,
    /// The byte of the code at which it, or its `use`, begins.
    pub at: usize,
}

/// All paths of a code whose comments and strings are blanked. Single words of expressions are none.
pub(super) fn paths(code: &str) -> Vec<ItemPath<'_>> {
    let mut found = Vec::new();
    let mut end = 0;
    for (word, at) in words(code) {
        let before = code.get(..at).unwrap_or_default();
        let after = code.get(at + word.len()..).unwrap_or_default();
        if at < end || before.ends_with("::") || before.ends_with('.') {
            continue;
        }
        if word == "use" && after.starts_with(' ') {
            let tree = after.split(';').next().unwrap_or_default();
            expand(tree, &[], at, &mut found);
            end = at + word.len() + tree.len();
        } else if after.starts_with("::") {
            let segments = expression(word, after);
            let name = segments.last().copied().unwrap_or(word);
            found.push(ItemPath { segments, name, is_import: false, at });
        }
    }
    found
}

/// The segments of the path that begins with `first`.
fn expression<'a>(first: &'a str, mut after: &'a str) -> Vec<&'a str> {
    let mut segments = vec![first];
    while let Some(rest) = after.strip_prefix("::")
        && let Some(word) = rest.split(|c| !is_word(c)).next().filter(|word| !word.is_empty())
    {
        segments.push(word);
        after = rest.get(word.len()..).unwrap_or_default();
    }
    segments
}

/// Writes out the tree of a `use`.
fn expand<'a>(tree: &'a str, above: &[&'a str], at: usize, found: &mut Vec<ItemPath<'a>>) {
    let tree = tree.trim();
    let (path, group) =
        tree.split_once('{').map_or((tree, None), |(path, rest)| (path, Some(rest)));
    let (path, alias) =
        path.split_once(" as ").map_or((path, None), |(path, name)| (path, Some(name)));
    let mut segments = above.to_vec();
    segments.extend(path.split("::").map(str::trim).filter(|segment| !segment.is_empty()));
    if let Some(group) = group.and_then(|group| group.strip_suffix('}')) {
        for item in split_at_commas(group) {
            expand(item, &segments, at, found);
        }
        return;
    }
    if segments.len() > 1 && segments.last() == Some(&"self") {
        segments.pop();
    }
    if let Some(last) = segments.last().copied() {
        found.push(ItemPath { segments, name: alias.map_or(last, str::trim), is_import: true, at });
    }
}

/// Splits the items of a group, but not those of the groups inside it.
fn split_at_commas(group: &str) -> Vec<&str> {
    let mut depth = 0usize;
    let separates = |c: char| {
        match c {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        c == ',' && depth == 0
    };
    group.split(separates).filter(|item| !item.trim().is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_imports_are_written_out() {
        let code = "pub(crate) use super::a::{B, c::{self, D as E}};\nuse f::*;\nx.use_it(g::H::<u8>::new)";
        let paths: Vec<_> = paths(code)
            .into_iter()
            .map(|path| (path.segments.join("::"), path.name, path.is_import))
            .collect();
        let expected = [
            ("super::a::B", "B", true),
            ("super::a::c", "c", true),
            ("super::a::c::D", "E", true),
            ("f::*", "*", true),
            ("g::H", "H", false),
        ];
        assert_eq!(paths, expected.map(|(path, name, import)| (path.to_owned(), name, import)));
    }
}
