//! The URLs of nodes and of requests.

use reqwest::Url;

use crate::error::{ClientError, Result};

/// Reads the base URLs of one or more nodes, separated by commas. `http://` may be left out.
pub fn parse_urls(text: &str) -> Result<Vec<String>> {
    text.split(',').map(|url| parse_url(url.trim())).collect()
}

fn parse_url(text: &str) -> Result<String> {
    let invalid = |cause: &str| {
        ClientError::Invalid(format!("`{text}` is no URL of a node: {cause}; write HOST:PORT"))
    };
    if text.is_empty() {
        return Err(invalid("it is empty"));
    }
    // A URL takes a lone number for an IP address.
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid("it has no host"));
    }
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = Url::parse(&full).map_err(|error| invalid(&error.to_string()))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(invalid(&format!("nodes speak http and https, not {}", url.scheme())));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(invalid("it has a query"));
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// The base URL of the node that a URL names. The rest of the URL may contain a ticket.
pub(crate) fn node(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// Returns the URL of a path; fails if a URL cannot express it.
pub(crate) fn address(base: &str, path_and_query: &str) -> Result<Url> {
    let text = format!("{base}{path_and_query}");
    let url = Url::parse(&text).map_err(|error| ClientError::Invalid(error.to_string()))?;
    // Every URL library resolves `.` and `..` between slashes, also when they are encoded.
    if url.as_str() != text {
        let message = "a key or name with `.` or `..` between slashes has no URL".to_owned();
        return Err(ClientError::Invalid(message));
    }
    Ok(url)
}
