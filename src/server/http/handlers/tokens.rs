//! Creates signed tokens and revokes tokens, for the bucket's owner.

use kvdb_engine::access::token::TokenRequest;
use kvdb_engine::api::{NewToken, TokenMinted};
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::permission::parse_permissions;
use kvdb_engine::values::limits::TOKEN_TTL_DEFAULT;
use kvdb_engine::values::response::Response;
use kvdb_rows::error::{Error, Result};

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::fields::Fields;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response::format::Format;
use crate::http::response::{Outcome, from_result, to_json, with_ignored};

/// `POST /BUCKET/tokens/`: creates a token.
pub(crate) async fn mint(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let fields = Fields::parse(head, &body)?;
    let ignored = fields.check::<NewToken>(&[])?;

    let operation = Operation::MintToken(parse_request(&fields)?);
    let response = server.execute(head, &body, operation).await?;
    // The token exists by now, so an error here may not say that nothing was applied.
    let result = format_token(head, response).map_err(|e| Error::Unknown(e.to_string()).into());
    Ok(with_ignored(from_result(result)?, &ignored))
}

fn parse_request(fields: &Fields) -> Result<TokenRequest> {
    let words = fields.text("permissions").unwrap_or_default();
    let (permissions, execute) = parse_permissions(words.split(','))?;
    Ok(TokenRequest {
        prefix: fields.text("prefix").unwrap_or_default().to_owned().into(),
        permissions,
        execute,
        ttl: fields.number("ttl")?.unwrap_or(TOKEN_TTL_DEFAULT),
    })
}

/// Formats a new token as the hosted service does: as a form, or as JSON if the client accepts that.
pub(super) fn format_token(head: &RequestHead, mut response: Response) -> Result<Response> {
    let token = String::from_utf8_lossy(&response.body).into_owned();
    let (media, body) = match Format::accepted(head.accept()) {
        Format::Json => ("application/json", to_json(&TokenMinted { access_token: token })?),
        _ => {
            // A token has only letters, digits, `-`, `_` and `.`, which a form need not encode.
            let body = format!("access_token={token}");
            ("application/x-www-form-urlencoded", body.into())
        }
    };
    response.headers.push(("content-type".to_owned(), media.to_owned()));
    response.body = body;
    Ok(response)
}

/// `DELETE /BUCKET/tokens/ID`: revokes a token.
pub(crate) async fn revoke(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let operation = Operation::RevokeToken { id: placeholder(&head.args.token)?.clone() };
    from_result(server.execute(head, &body, operation).await)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvdb_engine::policy::permission::{Execute, Permission};

    use super::*;
    use crate::http::request::head::Origin;

    fn head(accept: &str) -> RequestHead {
        let request = http::Request::post("/b/tokens/").header("accept", accept);
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default())
    }

    #[test]
    fn a_request_names_prefix_permissions_and_time_to_live() {
        let parse = |body: &'static str| {
            parse_request(&Fields::parse(&head(""), &Bytes::from_static(body.as_bytes()))?)
        };
        let token = parse("prefix=a%3A&permissions=write,+read,execute:b/c&ttl=60").unwrap();
        assert_eq!(token.prefix, "a:");
        assert_eq!(token.permissions, [Permission::Read, Permission::Write]);
        assert_eq!(token.execute.words().collect::<Vec<_>>(), ["execute:b/c"]);
        assert_eq!(token.ttl, 60);
        assert_eq!(parse("permissions=execute").unwrap().execute, Execute::All);
        assert_eq!(parse("permissions=read").unwrap().ttl, TOKEN_TTL_DEFAULT);
        assert!(parse("permissions=fly").is_err());
        assert!(parse("permissions=execute:").is_err());
        assert!(parse("permissions=read&ttl=x").is_err());
    }

    #[test]
    fn a_token_is_answered_as_a_form_or_as_json() {
        let said = |accept| format_token(&head(accept), Response::text("a.b")).unwrap().body;
        assert_eq!(said(""), "access_token=a.b");
        assert_eq!(said("application/json"), r#"{"access_token":"a.b"}"#);
    }
}
