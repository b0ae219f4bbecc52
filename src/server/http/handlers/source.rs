//! Finds out why the body of an upload is no script, although it may compile.
//!
//! Clients send other things than they mean: `curl -d FILE` sends the name, `-d @FILE` drops line breaks, and a file that
//! cannot be read is sent as nothing. Some of that is valid Luau, which would take the place of a working script.

use kvdb_engine::api::EXPORTED_SOURCE;
use kvdb_rows::error::{Error, Result};

use crate::http::request::head::RequestHead;

/// The remedy for most mistakes.
const REMEDY: &str = "send the file as the whole body, with curl by `--data-binary @FILE`";

/// Texts that are code, and hardly ever part of a comment.
const CODE: [&str; 3] = ["kvdb.", "local ", " = "];

/// Returns the source in a body. An error says what the body is instead.
pub(crate) fn parse_source(head: &RequestHead, body: &[u8]) -> Result<String> {
    // A push accepts what is rejected below, such as an empty file, and an import must restore it.
    if let (true, Ok(source)) = (head.has_media_type(EXPORTED_SOURCE), std::str::from_utf8(body)) {
        return Ok(source.to_owned());
    }
    let source = read_text(body)?;
    let wrong = if source.trim().is_empty() {
        Some("is empty: can the file be read?")
    } else if head.has_media_type("multipart/form-data") || is_encoded_form(source) {
        Some("is a form")
    } else if is_file_name(source) {
        Some("is the name of a file")
    } else if hides_code(source) {
        Some("is one line that ends in a comment, as if line breaks were lost")
    } else {
        None
    };
    match wrong {
        Some(wrong) => Err(Error::invalid(format!("the source {wrong}; {REMEDY}"))),
        None => Ok(source.to_owned()),
    }
}

fn read_text(body: &[u8]) -> Result<&str> {
    let nul = body.iter().position(|byte| *byte == 0);
    // In UTF-16, the first character of a source has a zero byte, or comes after a mark.
    if matches!(body, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) || matches!(nul, Some(0 | 1)) {
        return Err(Error::invalid("the source is UTF-16: save it as UTF-8"));
    }
    if let Some(nul) = nul {
        return Err(Error::invalid(format!(
            "the source has a NUL byte at byte {nul}: it is no text"
        )));
    }
    std::str::from_utf8(body).map_err(|error| {
        let at = error.valid_up_to();
        Error::invalid(format!("a script's source is UTF-8 text, and byte {at} is not"))
    })
}

/// Returns true for `name=kvdb.say%28…`, as `curl --data-urlencode name@FILE` sends it.
fn is_encoded_form(source: &str) -> bool {
    let of_a_form = |c: char| c.is_ascii_alphanumeric() || "-_.~*+%&=".contains(c);
    let form = source.trim_end();
    form.contains('=') && form.contains('%') && form.chars().all(of_a_form)
}

/// Returns true for `take.lua`, `@take.lua` and `scripts/take`. None of them is a statement.
fn is_file_name(source: &str) -> bool {
    let of_a_name = |c: char| c.is_alphanumeric() || "_-./\\@~:".contains(c);
    let name = source.trim();
    name.chars().all(of_a_name) && name.contains(['.', '/', '\\', '@'])
}

/// Returns true for one line without any code before a comment, or with code within it.
fn hides_code(source: &str) -> bool {
    if source.contains(['\n', '\r']) || source.contains("[[") || source.contains("[=") {
        return false;
    }
    let Some((before, comment)) = split_comment(source) else { return false };
    before.trim().is_empty() || CODE.iter().any(|code| comment.contains(code))
}

/// Splits a line at its comment.
fn split_comment(line: &str) -> Option<(&str, &str)> {
    let (mut quote, mut escaped) = (None, false);
    for (at, c) in line.char_indices() {
        match quote {
            _ if escaped => escaped = false,
            Some(_) if c == '\\' => escaped = true,
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if matches!(c, '"' | '\'' | '`') => quote = Some(c),
            None if line.get(at..).is_some_and(|rest| rest.starts_with("--")) => {
                return line.split_at_checked(at);
            }
            None => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::http::request::head::Origin;

    fn parsed(content_type: &str, body: &[u8]) -> Result<String> {
        let request = http::Request::put("/b/scripts/s").header("content-type", content_type);
        let head = RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default());
        parse_source(&head, body)
    }

    const CURL: &str = "application/x-www-form-urlencoded";

    #[test]
    fn what_is_no_source_is_refused_with_the_cause() {
        for (body, cause) in [
            (&b""[..], "is empty"),
            (b" \r\n", "is empty"),
            (b"take.lua", "the name of a file"),
            (b"@take.lua\n", "the name of a file"),
            (b"C:\\scripts\\take", "the name of a file"),
            (b"source=kvdb.say%28%22hi%22%29%0A", "a form"),
            (b"kvdb.say('a')\0", "NUL byte at byte 13"),
            (b"\xff\xfek\0v\0", "UTF-16"),
            (b"k\0v\0", "UTF-16"),
            (b"\0k\0v", "UTF-16"),
            (b"kvdb.say('\xff')", "UTF-8 text, and byte 10 is not"),
            (b"-- Takes apples.local n = 1", "line breaks were lost"),
            (b"local n = 1 -- applekvdb.say(n)", "line breaks were lost"),
        ] {
            let error = parsed(CURL, body).unwrap_err().to_string();
            assert!(error.contains(cause), "{}: {error}", body.escape_ascii());
        }
        let form = b"--x\r\nContent-Disposition: form-data; name=\"f\"\r\n\r\nreturn\r\n--x--\r\n";
        let error = parsed("multipart/form-data; boundary=x", form).unwrap_err().to_string();
        assert!(error.contains("is a form; send the file as the whole body"), "{error}");
    }

    #[test]
    fn sources_are_taken_as_they_are() {
        for source in [
            "return",
            "-- nothing yet\n",
            "kvdb.say('a--b(') return",
            "kvdb.say(\"it's \\\"--\", `--(`)",
            "kvdb.say([[--(]])",
            "--[[ greets ]] kvdb.say('hi')",
            "kvdb.say('hi') -- greets",
            "kvdb.incr('n') -- counts the visits (all), n=1",
            "local a = 7 % 50 kvdb.say(a)",
            "x=1",
            "kvdb.redirect('/?a=%20')",
            "\u{feff}kvdb.say('é')",
        ] {
            assert_eq!(parsed(CURL, source.as_bytes()).unwrap(), source);
        }
    }

    proptest! {
        #[test]
        fn any_body_is_taken_or_refused(body: Vec<u8>, text: String) {
            let _ = parsed(CURL, &body);
            let _ = parsed(CURL, text.as_bytes());
        }
    }
}
