//! Source text as words: comments and strings blanked, tests cut out.

/// Returns true for what a word consists of: letters, digits and `_`.
pub(super) fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The words of a text, each with the byte at which it begins.
pub(super) fn words(text: &str) -> Vec<(&str, usize)> {
    let mut words = Vec::new();
    let mut start = None;
    for (at, c) in text.char_indices().chain([(text.len(), ' ')]) {
        match (is_word(c), start) {
            (true, None) => start = Some(at),
            (false, Some(from)) => {
                words.extend(text.get(from..at).map(|word| (word, from)));
                start = None;
            }
            _ => {}
        }
    }
    words
}

/// The end of the body of the item that begins at `from`; `None` for an item without a body.
pub(super) fn body_end(code: &str, from: usize) -> Option<usize> {
    let (mut braces, mut parens) = (0usize, 0usize);
    for (at, c) in code.get(from..)?.char_indices() {
        match c {
            '(' | '[' => parens += 1,
            ')' | ']' => parens = parens.saturating_sub(1),
            ';' if braces == 0 && parens == 0 => return None,
            '{' => braces += 1,
            '}' => {
                braces = braces.saturating_sub(1);
                if braces == 0 {
                    return Some(from + at + 1);
                }
            }
            _ => {}
        }
    }
    None
}

/// Blanks the items that are compiled only for tests, and marks their lines with NUL.
pub(super) fn without_tests(code: &str) -> String {
    const MARK: &str = "#[cfg(test)]";
    let mut out = String::with_capacity(code.len());
    let mut from = 0;
    while let Some(found) = code.get(from..).and_then(|rest| rest.find(MARK)) {
        let start = from + found;
        let end = body_end(code, start + MARK.len()).or_else(|| {
            let semicolon = code.get(start..)?.find(';')?;
            Some(start + semicolon + 1)
        });
        let end = end.unwrap_or(code.len());
        out.push_str(code.get(from..start).unwrap_or_default());
        let cut = code.get(start..end).unwrap_or_default();
        out.extend(cut.bytes().map(|byte| if byte == b'\n' { '\n' } else { '\0' }));
        from = end;
    }
    out.push_str(code.get(from..).unwrap_or_default());
    mark_blank_lines(&out)
}

/// Marks the blank lines inside a cut as well. This adds a byte to each of them.
fn mark_blank_lines(text: &str) -> String {
    let mut inside = false;
    let mut lines = Vec::new();
    for line in text.split('\n') {
        inside = line.contains('\0') || (inside && line.is_empty());
        lines.push(if inside && line.is_empty() { "\0" } else { line });
    }
    lines.join("\n")
}

/// Blanks comments and the contents of strings and characters, byte for byte.
pub(super) fn blank(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    let mut after_word = false;
    while let Some(c) = rest.chars().next() {
        let (length, blanked) = match blank_length(rest, after_word) {
            Some(length) => (length, true),
            None => (c.len_utf8(), false),
        };
        let (token, tail) = rest.split_at(length);
        if blanked {
            out.extend(token.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        } else {
            out.push_str(token);
        }
        after_word = !blanked && (c.is_alphanumeric() || c == '_');
        rest = tail;
    }
    out
}

/// The length of the comment, string or character that the text begins with.
fn blank_length(text: &str, after_word: bool) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    if text.starts_with("/*") {
        return Some(block_comment_length(text));
    }
    if text.starts_with('"') {
        return Some(string_length(text));
    }
    if text.starts_with('\'') {
        return character_length(text);
    }
    let raw = text.strip_prefix('r').or_else(|| text.strip_prefix("br"))?;
    if after_word {
        return None;
    }
    let hashes = raw.len() - raw.trim_start_matches('#').len();
    if !raw.get(hashes..)?.starts_with('"') {
        return None;
    }
    let close = format!("\"{}", "#".repeat(hashes));
    let begin = text.len() - raw.len() + hashes + 1;
    let end = text.get(begin..)?.find(&close)?;
    Some(begin + end + close.len())
}

fn block_comment_length(text: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while let Some(rest) = text.get(at..).filter(|rest| !rest.is_empty()) {
        if rest.starts_with("/*") {
            depth += 1;
            at += 2;
        } else if rest.starts_with("*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += rest.chars().next().map_or(1, char::len_utf8);
        }
    }
    text.len()
}

fn string_length(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// A character's length; `None` for a lifetime.
fn character_length(text: &str) -> Option<usize> {
    let mut chars = text.char_indices().skip(1);
    let (_, first) = chars.next()?;
    if first == '\\' {
        chars.next();
        return chars.find(|(_, c)| *c == '\'').map(|(at, _)| at + 1);
    }
    chars.next().filter(|(_, c)| *c == '\'').map(|(at, _)| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_strings_are_blanked() {
        for (text, code) in [
            ("a // b\nc", "a     \nc"),
            ("a /* /* b */ */ c", "a               c"),
            (r#"f("a\"b", x)"#, "f(      , x)"),
            (r##"r#"a"b"# c"##, "         c"),
            (r"'a' '\'' 'x: &'a str", "         'x: &'a str"),
            ("for\"x\"", "for   "),
        ] {
            assert_eq!(blank(text), code, "{text}");
        }
    }
}
