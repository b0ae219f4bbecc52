//! The page's files, embedded in the binary. URLs mirror the repository, so that imports resolve in both.

use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use include_dir::{Dir, include_dir};

static FOLDERS: [(&str, Dir); 2] = [
    ("/src/cli/console/web/", include_dir!("$CARGO_MANIFEST_DIR/src/cli/console/web")),
    ("/src/clients/js/src/", include_dir!("$CARGO_MANIFEST_DIR/src/clients/js/src")),
];

/// Trusted Types makes any assignment of markup fail, so users' text cannot become any.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(super) fn serve(path: &str) -> Option<Response> {
    let path = if path == "/" { "/src/cli/console/web/index.html" } else { path };
    let file = FOLDERS.iter().find_map(|(url, folder)| folder.get_file(path.strip_prefix(url)?))?;
    let media = format!("{}; charset=utf-8", mime_guess::from_path(path).first_raw()?);
    Some(
        ([(CONTENT_TYPE, &*media), (CONTENT_SECURITY_POLICY, POLICY)], file.contents())
            .into_response(),
    )
}
