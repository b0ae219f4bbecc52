//! Matches a path with the routes of `kvdb.serve`, such as `GET /users/:name/*rest`.
//!
//! A script builds its table of routes anew in each call, so there is no router to compile: each route is compared once.

use std::borrow::Cow;
use std::cmp::Ordering;

use percent_encoding::percent_decode;

/// The characters that a path may have both plain and escaped, and that keep their spelling in `kvdb.req.path`.
const DELIMITERS: &[u8] = b"!$&'()*+,;=:@";

/// The segments of a path, decoded after splitting.
pub(super) struct Path<'p>(Vec<Cow<'p, [u8]>>);

impl<'p> Path<'p> {
    pub(super) fn new(path: &'p str) -> Self {
        Path(
            path.split('/')
                .skip(1)
                .map(|segment| percent_decode(segment.as_bytes()).into())
                .collect(),
        )
    }
}

/// A key of the table of routes.
#[derive(Clone, Copy)]
pub(crate) struct Route<'r> {
    pub(super) method: &'r [u8],
    /// Without its first slash.
    pattern: &'r [u8],
}

impl<'r> Route<'r> {
    /// Parses `METHOD /PATTERN`.
    pub(crate) fn parse(text: &'r [u8]) -> Option<Self> {
        let (method, rest) =
            text.split_at(text.iter().position(|byte| !byte.is_ascii_uppercase())?);
        let pattern = rest.strip_prefix(b" /").filter(|_| !method.is_empty())?;
        let is_misplaced = |at: usize| pattern.iter().skip(at).any(|byte| *byte == b'/');
        // Other routers write parameters as `{name}`, which would never match.
        (!memchr::memchr2(b'*', b'{', pattern)
            .is_some_and(|at| pattern.get(at) == Some(&b'{') || is_misplaced(at)))
        .then_some(Route { method, pattern })
    }

    fn segments(self) -> impl Iterator<Item = &'r [u8]> {
        self.pattern.split(|byte| *byte == b'/')
    }

    pub(super) fn len(self) -> usize {
        self.pattern.len()
    }

    pub(super) fn matches(self, path: &Path<'_>) -> bool {
        let mut sent = path.0.iter();
        for segment in self.segments() {
            match (segment.first(), sent.next()) {
                (Some(b'*'), Some(_)) => return true,
                (Some(b':'), Some(sent)) if !sent.is_empty() => {}
                (_, Some(sent)) if segment == &**sent => {}
                _ => return false,
            }
        }
        sent.next().is_none()
    }

    /// Returns the path as this route spells it, if the request has escaped a delimiter of a literal segment. The
    /// script's own checks of the path would not have recognized that spelling.
    pub(super) fn respelled(self, path: &str) -> Option<String> {
        if !path.contains('%') {
            return None;
        }
        let (mut segments, mut spelled) = (self.segments(), String::new());
        for sent in path.split('/').skip(1) {
            let literal = segments.next().filter(|segment| !matches!(segment, [b':' | b'*', ..]));
            let delimiters = literal.unwrap_or_default().iter().filter(|b| DELIMITERS.contains(b));
            let plain = |text: String, b: &u8| {
                text.replace(&format!("%{b:02X}"), &char::from(*b).to_string())
            };
            spelled += &format!("/{}", delimiters.fold(sent.to_owned(), plain));
        }
        (spelled != path).then_some(spelled)
    }

    /// Orders two routes that match the same path. The lesser one wins: a literal, then `:name`, then `*rest`.
    pub(super) fn precedence(self, other: Route<'_>) -> Ordering {
        let rank = |segment: &[u8]| b":*".iter().position(|mark| segment.first() == Some(mark));
        self.segments().map(rank).cmp(other.segments().map(rank))
    }

    /// Returns true if two routes differ only in the names of their parameters, so that neither takes precedence.
    pub(crate) fn is_ambiguous_with(self, other: Self) -> bool {
        let unnamed = |segment: &'r [u8]| match segment {
            [mark @ (b':' | b'*'), ..] => std::slice::from_ref(mark),
            literal => literal,
        };
        self.method == other.method
            && self.pattern != other.pattern
            && self.segments().map(unnamed).eq(other.segments().map(unnamed))
    }

    /// The names and values of the parameters in a path that matches.
    pub(super) fn parameters<'p>(
        self,
        path: &'p Path<'_>,
    ) -> impl Iterator<Item = (&'r [u8], Cow<'p, [u8]>)> {
        self.segments().enumerate().filter_map(|(index, segment)| match segment.split_first()? {
            (b':', name) => Some((name, Cow::Borrowed(&**path.0.get(index)?))),
            (b'*', name) => Some((name, Cow::Owned(path.0.get(index..)?.join(&b'/')))),
            _ => None,
        })
    }
}

/// Says why a key of the table of routes cannot do what it seems to. Most of these match nothing, or the wrong paths.
pub(crate) fn problem(text: &str) -> Option<&'static str> {
    let Some(route) = Route::parse(text.as_bytes()) else {
        return Some(
            "write the method in capitals, one space, and a path with `:name` for a segment or a final `*name` for the rest",
        );
    };
    let mut names = Vec::new();
    let of_segment = |segment: &'_ [u8]| match segment {
        [b':' | b'*', name @ ..] if name.iter().any(|byte| b".?(:*+ ".contains(byte)) => Some(
            "a parameter is a whole segment, and cannot have a suffix or a pattern, or be optional",
        ),
        [b':' | b'*', name @ ..] if name != b"_" && names.contains(&name.to_vec()) => {
            Some("two parameters have the same name")
        }
        [b':' | b'*', name @ ..] => {
            names.push(name.to_vec());
            None
        }
        _ if segment.contains(&b'?') => Some("a route has no query: read it from `kvdb.var`"),
        [b'[', .., b']'] | [b'<', .., b'>'] => Some("write a parameter as `:name`"),
        _ if segment.contains(&b'*')
            || segment
                .windows(2)
                .any(|pair| matches!(pair, [before, b':'] if before.is_ascii_punctuation())) =>
        {
            Some("a parameter is a whole segment: `:name`, or a final `*name`")
        }
        _ if percent_decode(segment).count() != segment.len() => {
            Some("write characters as they are, without percent-encoding")
        }
        _ => None,
    };
    match route.method {
        b"ALL" | b"ANY" => Some("there is no route for all methods: write one for each"),
        _ if text.ends_with(' ') => Some("it ends with a space"),
        _ => route.segments().find_map(of_segment),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_placeholder_name_may_repeat() {
        assert_eq!(problem("GET /x/:_/:_"), None);
        assert_eq!(problem("GET /x/:a/:a"), Some("two parameters have the same name"));
    }
}
