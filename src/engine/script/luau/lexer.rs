//! Splits a source into the few tokens that the linter and the compiler's guard need. mlua gives no access to Luau's syntax tree.

/// A token, with the offset of its text.
pub(in crate::script) type Located<'s> = (usize, Token<'s>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::script) enum Token<'s> {
    /// A name, a keyword, or a part of a number.
    Word(&'s str),
    /// The text between the quotes of a string, with its escapes.
    Text(&'s str),
    /// Anything else. `..` and `::` are one token each. So is the text of an interpolated string: a backtick, with a
    /// brace if an expression follows.
    Sign(&'s str),
}

/// Returns the tokens of a source, including those in interpolations. They are exact only if the source compiles.
pub(in crate::script) fn tokens(source: &str) -> Vec<Located<'_>> {
    // For each open brace: true if it belongs to an interpolated string.
    let (mut tokens, mut braces, mut at) = (Vec::new(), Vec::new(), 0);
    while let Some(rest) = source.get(at..)
        && let Some(first) = rest.chars().next()
    {
        let part = |from: usize, to: usize| rest.get(from..to).unwrap_or_default();
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        at += if let Some(comment) = rest.strip_prefix("--") {
            2 + long_bracket(comment)
                .unwrap_or_else(|| comment.find(['\n', '\r']).unwrap_or(comment.len()))
        } else if let Some(length) = long_bracket(rest) {
            tokens.push((at, Token::Sign("[[")));
            length
        } else if first == '"' || first == '\'' {
            let length = quoted(rest, &[first]);
            tokens.push((at + 1, Token::Text(part(1, length - 1))));
            length
        } else if first == '`' || (first == '}' && braces.pop() == Some(true)) {
            let length = quoted(rest, &['`', '{']);
            let interpolates = part(0, length).ends_with('{');
            braces.extend(interpolates.then_some(true));
            tokens.push((at, Token::Sign(if interpolates { "`{" } else { "`" })));
            length
        } else if is_word(first) {
            let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            tokens.push((at, Token::Word(part(0, length))));
            length
        } else {
            let length =
                if rest.starts_with("..") || rest.starts_with("::") { 2 } else { first.len_utf8() };
            braces.extend((first == '{').then_some(false));
            tokens.extend((!first.is_whitespace()).then(|| (at, Token::Sign(part(0, length)))));
            length
        };
    }
    tokens
}

/// The length of `[==[ … ]==]`, if the text begins with one.
fn long_bracket(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('[')?;
    let level = rest.len() - rest.trim_start_matches('=').len();
    rest.get(level..)?.strip_prefix('[')?;
    let end = format!("]{}]", "=".repeat(level));
    Some(text.find(&end).map_or(text.len(), |at| at + end.len()))
}

/// The length of a text from its first character to the next unescaped one of `ends`.
fn quoted(text: &str, ends: &[char]) -> usize {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        if ends.contains(&c) {
            return at + 1;
        }
        if c == '\\' && chars.next().is_some_and(|(_, escaped)| escaped == 'u') {
            // The brace of `\u{…}` begins no interpolation.
            chars.next();
        }
    }
    text.len()
}

/// Returns a function that gives the line of an offset, from 1.
pub(in crate::script) fn line_finder(source: &str) -> impl Fn(usize) -> usize + use<> {
    let ends: Vec<_> = memchr::memchr_iter(b'\n', source.as_bytes()).collect();
    move |offset| ends.partition_point(|end| *end < offset) + 1
}
