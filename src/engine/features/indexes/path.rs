//! The path of a field in a record: names with dots between them. A name may be quoted as a JSON string.

use crate::values::json::quoted_name;

/// A parsed path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Path {
    /// The path as it was written. The first rules split it at each dot, and take quotes literally.
    pub(super) text: String,
    pub(super) names: Vec<String>,
}

impl Path {
    /// Parses paths with commas between them.
    pub(super) fn parse_list(text: &str) -> Option<Vec<Path>> {
        let (mut paths, mut rest) = (Vec::new(), text);
        loop {
            let (start, mut names) = (rest.trim(), Vec::new());
            rest = start;
            loop {
                let (name, after) = quoted_name(rest).or_else(|| bare_name(rest))?;
                names.push(name);
                rest = after;
                let Some(next) = rest.strip_prefix('.') else { break };
                rest = next;
            }
            paths.push(Path { text: start.strip_suffix(rest)?.to_owned(), names });
            if rest.is_empty() {
                return Some(paths);
            }
            rest = rest.trim_start().strip_prefix(',')?;
        }
    }

    pub(super) fn has_quoted_name(&self) -> bool {
        !self.text.split('.').eq(&self.names)
    }

    /// Returns true if the first rules accept the text, even if it means something else to them.
    pub(super) fn is_bare(&self) -> bool {
        self.text.split('.').all(is_bare_name)
    }
}

fn bare_name(text: &str) -> Option<(String, &str)> {
    let name = text.split(['.', ',']).next()?.trim_end();
    is_bare_name(name).then_some((name.to_owned(), text.strip_prefix(name)?))
}

fn is_bare_name(name: &str) -> bool {
    !name.is_empty()
        && name.trim() == name
        && !name.contains(|c: char| c.is_control() || "()[],".contains(c))
}
