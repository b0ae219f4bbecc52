//! JSON Web Tokens. The script names the algorithm, the issuer and the audience; a token chooses none of them.

mod keys;
mod provider;

use std::cell::Cell;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Header, Validation};
use serde_json::{Map, Value};

pub(super) use self::keys::Key;

/// Maximum size of a token, in bytes.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The claims of a token.
pub(super) type Claims = Map<String, Value>;

/// The conditions that a token must meet.
pub(super) struct Expected {
    pub(super) algorithm: Algorithm,
    pub(super) key: Key,
    /// The accepted values of `iss` and `aud`. An empty list accepts any.
    pub(super) issuers: Vec<String>,
    pub(super) audiences: Vec<String>,
    /// The time of the call, and the tolerance for the issuer's clock, in seconds.
    pub(super) now: f64,
    pub(super) leeway: f64,
    /// Set by the check: the next time at which its result changes.
    pub(super) changes_at: Cell<f64>,
}

/// Parses the name of a supported algorithm.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    ["HS256", "RS256", "ES256", "EdDSA"].contains(&name).then(|| name.parse().ok())?
}

/// Makes a token.
pub(super) fn sign(
    claims: &Claims,
    algorithm: Algorithm,
    key: &Key,
    kid: Option<String>,
) -> Result<String, String> {
    provider::install();
    let header = Header { kid, ..Header::new(algorithm) };
    jsonwebtoken::encode(&header, claims, &key.signing(algorithm)?)
        .map_err(|_| keys::unusable(algorithm))
}

/// Checks a token. The outer error is a mistake of the script, and the inner one the reason why the token is rejected.
pub(super) fn verify(token: &[u8], expected: &Expected) -> Result<Result<Claims, String>, String> {
    provider::install();
    let header = Some(token)
        .filter(|token| token.len() <= TOKEN_BYTES_MAX)
        .and_then(|token| jsonwebtoken::decode_header(token).ok());
    let id = header.as_ref().and_then(|header| header.kid.as_deref());
    let keys = expected.key.verifying(expected.algorithm, id)?;
    let mut why = match &header {
        None => return Ok(Err("the token is malformed".to_owned())),
        Some(header) if header.alg != expected.algorithm => {
            return Ok(Err(format!("the token is not signed with {:?}", expected.algorithm)));
        }
        Some(_) => "no key of the set matches the token".to_owned(),
    };
    let validation = validation(expected);
    for key in &keys {
        match jsonwebtoken::decode::<Claims>(token, key, &validation)
            .map_err(|error| error.into_kind())
        {
            // The library accepts a list that contains the issuer.
            Ok(token) if token.claims.get("iss").is_some_and(Value::is_array) => {
                return Ok(Err("the token has no valid `iss`".to_owned()));
            }
            Ok(token) => return Ok(check_time(&token.claims, expected).map(|()| token.claims)),
            Err(ErrorKind::InvalidSignature) => why = "the token's signature is wrong".to_owned(),
            Err(kind) => return Ok(Err(describe(&kind))),
        }
    }
    Ok(Err(why))
}

fn validation(Expected { algorithm, issuers, audiences, .. }: &Expected) -> Validation {
    let mut validation = Validation::new(*algorithm);
    // The library would use the machine's clock instead of the call's.
    (validation.validate_exp, validation.validate_aud) = (false, !audiences.is_empty());
    validation.required_spec_claims.clear();
    if !issuers.is_empty() {
        validation.set_issuer(issuers);
        validation.required_spec_claims.insert("iss".to_owned());
    }
    if !audiences.is_empty() {
        validation.set_audience(audiences);
        validation.required_spec_claims.insert("aud".to_owned());
    }
    validation
}

fn check_time(
    claims: &Claims,
    Expected { now, leeway, changes_at, .. }: &Expected,
) -> Result<(), String> {
    let time = |name: &str| claims.get(name).map(Value::as_f64);
    let bounds = [
        time("exp").flatten().map(|end| end + leeway),
        time("nbf").flatten().map(|start| start - leeway),
    ];
    changes_at.set(
        bounds.into_iter().flatten().filter(|bound| bound >= now).fold(f64::INFINITY, f64::min),
    );
    let why = match (time("exp"), time("nbf")) {
        (None | Some(None), _) => "the token has no valid `exp`",
        (_, Some(None)) => "the token has no valid `nbf`",
        (Some(Some(end)), _) if *now >= end + leeway => "the token has expired",
        (_, Some(Some(start))) if now + leeway < start => "the token is not valid yet",
        _ => return Ok(()),
    };
    Err(why.to_owned())
}

fn describe(kind: &ErrorKind) -> String {
    match kind {
        ErrorKind::InvalidIssuer => "the token is from another issuer".to_owned(),
        ErrorKind::InvalidAudience => "the token is for another audience".to_owned(),
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            format!("the token has no valid `{name}`")
        }
        _ => "the token is malformed".to_owned(),
    }
}
