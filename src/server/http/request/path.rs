//! Matches a raw path with the templates of the endpoint table.
//!
//! axum's router is not used: it decodes paths in its own way, but a key is everything after the bucket's
//! slash, as percent-decoded *bytes*, slashes included. A path is decoded once, before reserved names are
//! looked for, so `scripts%2Fa` and `scripts/a` name the same script.

use std::borrow::Cow;

use bytes::Bytes;
use kvdb_engine::api::paths;
use kvdb_rows::encoding::shared_copy;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketName, Key, ScriptName};

use super::query::short_text;

/// The values of a template's placeholders.
#[derive(Clone, Debug, Default)]
pub(crate) struct PathArgs {
    pub(crate) bucket: Option<BucketName>,
    pub(crate) key: Option<Key>,
    pub(crate) script: Option<ScriptName>,
    pub(crate) token: Option<String>,
    pub(crate) node: Option<u64>,
    /// A file, secret, host, job, index, migration, lock, queue or rate limit, decoded.
    pub(crate) name: Option<String>,
}

/// Returns the template that a path matches, and fills in `args`.
pub(crate) fn parse<'t>(
    path: &str,
    mut templates: impl Iterator<Item = &'t str>,
    args: &mut PathArgs,
) -> Result<&'t str> {
    let no_path = || Error::not_found(Missing::Path, path);
    if let Some(template) = ["/", paths::LIVEZ, paths::READYZ, paths::METRICS]
        .into_iter()
        .find(|candidate| *candidate == path)
    {
        return Ok(template);
    }
    if !path.starts_with("/-/") {
        return parse_in_bucket(path.strip_prefix('/').ok_or_else(no_path)?, args);
    }
    // The path of a file is the rest, with its slashes.
    let sent = |template: &str| {
        path.splitn(
            if template.ends_with("{file}") { template.split('/').count() } else { usize::MAX },
            '/',
        )
    };
    let segments = |template: &'t str| template.split('/').zip(sent(template));
    let slashes = |text: &str| memchr::memchr_iter(b'/', text.as_bytes()).count();
    let depth = slashes(path);
    let matches = |template: &&'t str| {
        // Splitting is slow, so the last byte and the depth rule out most templates first.
        template.starts_with("/-/")
            && (template.ends_with('}') || template.as_bytes().last() == path.as_bytes().last())
            && (slashes(template) == depth
                || (template.ends_with("{file}") && slashes(template) < depth))
            && segments(template).all(|(segment, sent)| segment == sent || segment.starts_with('{'))
    };
    let template = templates.find(matches).ok_or_else(no_path)?;
    for (placeholder, sent) in segments(template) {
        match placeholder {
            "{bucket}" => args.bucket = Some(bucket_name(sent)?),
            "{file}" | "{secret}" | "{host}" | "{job}" | "{index}" | "{migration}" => {
                args.name = Some(String::from_utf8_lossy(&percent_decode(sent)?).into_owned());
            }
            "{name}" => {
                let name = String::from_utf8(percent_decode(sent)?.into());
                args.name = Some(name.map_err(|_| Error::invalid("the name is not UTF-8"))?);
            }
            "{token}" => {
                args.token = Some(String::from_utf8_lossy(&percent_decode(sent)?).into_owned());
            }
            "{node}" => {
                args.node = Some(sent.parse().map_err(|_| Error::not_found(Missing::Member, sent))?)
            }
            _ => {}
        }
    }
    Ok(template)
}

/// The paths below a bucket are fixed for good: any other one names a key.
fn parse_in_bucket(path: &str, args: &mut PathArgs) -> Result<&'static str> {
    let (bucket, rest) = path.split_once('/').unzip();
    args.bucket = Some(bucket_name(bucket.unwrap_or(path))?);
    let Some(rest) = rest.map(decoded).transpose()? else { return Ok("/{bucket}") };
    let (script, token) =
        (rest.strip_prefix(paths::SCRIPTS.as_bytes()), rest.strip_prefix(paths::TOKENS.as_bytes()));
    Ok(match (script, token) {
        _ if rest.is_empty() => "/{bucket}/",
        (Some(b""), _) => "/{bucket}/scripts/",
        (_, Some(b"")) => "/{bucket}/tokens/",
        (Some(name), _) => {
            args.script = Some(ScriptName::parse(&short_text(name))?);
            "/{bucket}/scripts/{script}"
        }
        (_, Some(id)) => {
            args.token = Some(String::from_utf8_lossy(id).into_owned());
            "/{bucket}/tokens/{token}"
        }
        (None, None) => {
            args.key = Some(Key::parse(shared_copy(&rest))?);
            "/{bucket}/{key}"
        }
    })
}

pub(super) fn bucket_name(sent: &str) -> Result<BucketName> {
    BucketName::parse(&short_text(&decoded(sent)?))
}

/// Decodes `%XX`. A `%` without two hex digits is refused: if it stood for itself, it would be a second
/// spelling of `%25`.
pub(crate) fn percent_decode(text: &str) -> Result<Bytes> {
    decoded(text).map(|bytes| bytes.into_owned().into())
}

fn decoded(text: &str) -> Result<Cow<'_, [u8]>> {
    let is_escape = |after: &str| {
        after.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    match text.split('%').skip(1).all(is_escape) {
        true => Ok(percent_encoding::percent_decode_str(text).into()),
        false => {
            Err(Error::invalid("in a path, `%` is followed by two hex digits: write `%25` for `%`"))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(path: &str) -> Result<(&'static str, PathArgs)> {
        let mut args = PathArgs::default();
        let templates = [
            "/{bucket}/{key}",
            "/-/cluster",
            "/-/cluster/members/{node}",
            "/-/cluster/members/{node}/promote",
        ];
        parse(path, templates.into_iter(), &mut args).map(|template| (template, args))
    }

    fn key(path: &str) -> Vec<u8> {
        parsed(path).unwrap().1.key.unwrap().bytes().to_vec()
    }

    #[test]
    fn a_key_is_all_bytes_after_the_buckets_slash() {
        for (path, expected) in [
            ("/b/k", &b"k"[..]),
            ("/b/a/b:c", b"a/b:c"),
            ("/b//", b"/"),
            ("/b//a//", b"/a//"),
            ("/b/%00%ff", b"\0\xff"),
            ("/b/a%2Fb", b"a/b"),
            ("/b/a+b", b"a+b"),
            ("/b/../x", b"../x"),
            ("/b/scripts", b"scripts"),
            ("/b/%25", b"%"),
            ("/b/é", "é".as_bytes()),
        ] {
            assert_eq!(key(path), expected, "{path}");
        }
    }

    #[test]
    fn names_are_decoded_before_they_are_matched() {
        assert_eq!(parsed("/%62/").unwrap().1.bucket.unwrap().as_str(), "b");
        assert_eq!(parsed("/b/scripts%2Fa/b.lua").unwrap().1.script.unwrap().as_str(), "a/b.lua");
        assert_eq!(parsed("/-/cluster/members/3/promote").unwrap().1.node, Some(3));
    }

    #[test]
    fn other_paths_are_refused() {
        for (path, status) in [
            ("*", 404),
            ("/-/", 404),
            ("/-/x", 404),
            ("/-/cluster/", 404),
            ("/-/cluster/members/", 404),
            ("/-/cluster/members/x", 404),
            ("/-/cluster/members/3/", 404),
            ("/-/cluster/members/3/demote", 404),
            ("/-/cluster/members/3/promote/", 404),
            ("//k", 400),
            ("/a%2Fb/k", 400),
            ("/%ff/k", 400),
            ("/metrics/k", 400),
            ("/b/%", 400),
            ("/b/%2", 400),
            ("/b/%zz", 400),
            ("/b/%+1", 400),
            ("/b/scripts/a//b", 400),
            ("/b/scripts/%ff", 400),
        ] {
            let error = parsed(path).unwrap_err();
            let code = kvdb_engine::api::ErrorCode::of(&error);
            assert_eq!(code.status().as_u16(), status, "{path}: {error}");
        }
        let long = format!("/b/{}", "x".repeat(1025));
        assert!(matches!(parsed(&long), Err(Error::TooLarge { .. })));
    }

    proptest! {
        #[test]
        fn parsing_never_panics(path: String) {
            let _ = parsed(&path);
            let _ = parsed(&format!("/b/{path}"));
            let _ = parsed(&format!("/-/cluster/members/{path}"));
        }

        #[test]
        fn any_key_can_be_sent_in_a_path(key_bytes in proptest::collection::vec(any::<u8>(), 1..64)) {
            let path = format!("/b/{}", paths::encode(&key_bytes));
            match parsed(&path) {
                Ok((_, PathArgs { key: Some(key), .. })) => prop_assert_eq!(key.bytes(), &key_bytes),
                _ => prop_assert!(key_bytes.starts_with(b"scripts/") || key_bytes.starts_with(b"tokens/")),
            }
        }
    }
}
