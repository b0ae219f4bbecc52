//! Keeps the pages of different buckets apart. They share the node's origin, and so would share a browser's storage.

use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};

use super::{JSON, TEXT, TEXT_UTF8};

/// Gives a page an origin of its own, without cookies and storage.
pub(crate) const SANDBOX: HeaderValue =
    HeaderValue::from_static("sandbox allow-scripts allow-forms");

/// Sandboxes a response of the API if a browser may run it as a page.
pub(crate) fn isolate_page(headers: &mut HeaderMap) {
    let is_page = headers.get(CONTENT_TYPE).is_some_and(|kind| {
        *kind != TEXT_UTF8 && *kind != TEXT && *kind != JSON && may_be_page(kind)
    });
    // The leader has added it to a forwarded response. Browsers enforce each policy, so a script's own cannot lift it.
    if is_page && !headers.get_all(CONTENT_SECURITY_POLICY).iter().any(|policy| *policy == SANDBOX)
    {
        headers.append(CONTENT_SECURITY_POLICY, SANDBOX);
    }
}

/// Not every type is sandboxed, because browsers show no PDF in a sandbox. They take the last type of a list, and guess
/// if it is malformed or unknown.
fn may_be_page(kind: &HeaderValue) -> bool {
    let kind = String::from_utf8_lossy(kind.as_bytes()).to_ascii_lowercase();
    let is_token = |part: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c))
    };
    let parts = kind.split(';').next().and_then(|essence| essence.trim().split_once('/'));
    !parts.is_some_and(|(main, sub)| is_token(main) && is_token(sub))
        || ["html", "xml", "xsl", "multipart", "unknown", "*"]
            .iter()
            .any(|word| kind.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_types_that_can_run_are_sandboxed_and_only_once() {
        let pages = [
            "text/html",
            "TEXT/HTML; charset=utf-8",
            "image/svg+xml",
            "application/xhtml+xml",
            "text/xml",
            "text/xsl",
            "text/plain, text/html",
            "text/plain;a=b,text/html",
            "multipart/x-mixed-replace; boundary=x",
            "*/*",
            "unknown/unknown",
            "page",
            "",
        ];
        let others = [
            "text/plain",
            "application/json",
            "image/png",
            "application/pdf",
            "text/javascript",
            "text/css",
        ];
        for (kinds, policies) in [(&pages[..], 1), (&others[..], 0)] {
            for kind in kinds {
                let mut headers =
                    HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(kind))]);
                isolate_page(&mut headers);
                isolate_page(&mut headers);
                assert_eq!(
                    headers.get_all(CONTENT_SECURITY_POLICY).iter().count(),
                    policies,
                    "{kind}"
                );
            }
        }
    }
}
