//! Matches a path with the routes of `kvdb.serve`, such as `GET /users/:name/*rest`.
//!
//! A script builds its table of routes anew in each call, so there is no router to compile: each route is compared once.

use std::borrow::Cow;
use std::cmp::Ordering;

use percent_encoding::percent_decode;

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
pub(super) struct Route<'r> {
    pub(super) method: &'r [u8],
    /// Without its first slash.
    pattern: &'r [u8],
}

impl<'r> Route<'r> {
    /// Parses `METHOD /PATTERN`.
    pub(super) fn parse(text: &'r [u8]) -> Option<Self> {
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
        for own in self.segments() {
            match (own.first(), sent.next()) {
                (Some(b'*'), Some(_)) => return true,
                (Some(b':'), Some(sent)) if !sent.is_empty() => {}
                (_, Some(sent)) if own == &**sent => {}
                _ => return false,
            }
        }
        sent.next().is_none()
    }

    /// Orders two routes that match the same path. The lesser one wins: a literal, then `:name`, then `*rest`.
    pub(super) fn precedence(self, other: Route<'_>) -> Ordering {
        let rank = |segment: &[u8]| b":*".iter().position(|mark| segment.first() == Some(mark));
        self.segments().map(rank).cmp(other.segments().map(rank))
    }

    /// The names and values of the parameters in a path that matches.
    pub(super) fn parameters<'p>(
        self,
        path: &'p Path<'_>,
    ) -> impl Iterator<Item = (&'r [u8], Cow<'p, [u8]>)> {
        self.segments().enumerate().filter_map(|(index, own)| match own.split_first()? {
            (b':', name) => Some((name, Cow::Borrowed(&**path.0.get(index)?))),
            (b'*', name) => Some((name, Cow::Owned(path.0.get(index..)?.join(&b'/')))),
            _ => None,
        })
    }
}
