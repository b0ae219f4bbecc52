//! The settings of an app: `app.toml`.

use std::collections::{BTreeMap, BTreeSet};

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::record::ScriptMode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cache_rules::CacheRules;
use super::web::{self, HeaderRules};
use crate::access::named_token;
use crate::features::indexes::{Definition, IndexName};
use crate::features::jobs::DeclaredJob;
use crate::features::triggers;
use crate::features::triggers::Triggers;
use crate::outbound::endpoint::{EndpointConfig, OutboundEndpoint};
use crate::values::limits::{DECLARED_MAX, INDEXES_MAX};

/// Maximum entries of a list, and maximum bytes of each: every request decodes them.
const ENTRIES_MAX: usize = 100;
const ENTRY_BYTES_MAX: usize = 256;
const TOKEN_NAMES_MAX: usize = 32;

/// The settings of an app, as in `app.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppConfig {
    /// True if a push makes the bucket strict.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// The private script that handles requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub main: Option<String>,
    /// The file that replaces a 404 to a GET that accepts HTML.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
    /// Path prefixes of files that may be cached for a year.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub immutable: Vec<String>,
    /// Seconds for which an immutable file is still served after a push has removed it. Default: one day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_immutable: Option<u32>,
    /// Path prefixes under which GET may write.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub get_writes: Vec<String>,
    /// Other origins that may call a bound host; `*` allows all, without cookies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Paths to which any site may POST, such as the callback of a sign-in. Each includes the paths below it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cross_site_posts: Vec<String>,
    /// Response headers for static files, by a path prefix such as `/assets/` or an ending such as `*.wasm`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: HeaderRules,
    /// The paths whose responses to GET are cached. Each includes the paths below it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cache: CacheRules,
    /// The scripts that are public at `/BUCKET/scripts/NAME`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub callable: BTreeMap<String, Callable>,
    /// Repeating jobs, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<String, DeclaredJob>,
    /// The places to which scripts may send, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub endpoints: BTreeMap<String, EndpointConfig>,
    /// The indexes, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub indexes: BTreeMap<String, Definition>,
    /// The triggers, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub triggers: Triggers,
}

/// The mode of a public script.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Callable {
    /// The permissions that it runs with.
    pub run_as: RunAs,
    /// True if it cannot write.
    pub readonly: bool,
    /// If set, only the owner and the tokens with these names may call it, and it runs with the owner's permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens: Option<BTreeSet<String>>,
}

/// The permissions of a public script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RunAs {
    /// Those of its caller.
    #[default]
    Caller,
    /// Those of the bucket's owner.
    Owner,
}

impl From<&Callable> for ScriptMode {
    fn from(&Callable { run_as, readonly, .. }: &Callable) -> Self {
        ScriptMode { readonly, as_owner: run_as == RunAs::Owner }
    }
}

impl From<ScriptMode> for Callable {
    fn from(ScriptMode { readonly, as_owner }: ScriptMode) -> Self {
        Callable {
            run_as: if as_owner { RunAs::Owner } else { RunAs::Caller },
            readonly,
            tokens: None,
        }
    }
}

impl AppConfig {
    /// Checks the settings against the scripts and files of a push.
    pub fn check(
        &self,
        has_script: impl Fn(&str) -> bool,
        has_file: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let invalid = |text: String| Err(Error::invalid(format!("app.toml: {text}")));
        let scripts = self
            .main
            .iter()
            .map(|name| ("main", name))
            .chain(self.jobs.values().map(|job| ("script", &job.script)))
            .chain(self.triggers.values().map(|trigger| ("script", &trigger.script)));
        for (field, name) in scripts.chain(self.callable.keys().map(|name| ("callable", name))) {
            if !has_script(name) {
                return invalid(format!(
                    "`{field}` names {name:?}, which is no script of the app: write the path below scripts/, without \
                     the extension"
                ));
            }
        }
        if let Some(main) = self.main.as_ref().filter(|main| self.callable.contains_key(*main)) {
            return invalid(format!("`main` must be private: remove {main:?} from [callable]"));
        }
        if let Some(path) = self.fallback.as_ref().filter(|path| !has_file(path)) {
            return invalid(format!(
                "`fallback` names {path:?}, which is no file of the app: write the path below public/"
            ));
        }
        let prefix =
            (is_prefix as fn(&str) -> bool, "a path prefix as in a URL, such as \"/assets/\"");
        let origin = (
            is_origin as fn(&str) -> bool,
            "\"*\" or an origin in lower case, such as \"https://example.com\"",
        );
        for (field, entries, (is_valid, wanted)) in [
            ("immutable", &self.immutable, prefix),
            ("get_writes", &self.get_writes, prefix),
            ("cross_site_posts", &self.cross_site_posts, prefix),
            ("cache", &self.cache.keys().cloned().collect(), prefix),
            ("origins", &self.origins, origin),
        ] {
            if entries.len() > ENTRIES_MAX
                || entries.iter().any(|entry| entry.len() > ENTRY_BYTES_MAX)
            {
                return invalid(format!(
                    "`{field}` has at most {ENTRIES_MAX} entries of {ENTRY_BYTES_MAX} bytes"
                ));
            }
            if let Some(entry) = entries.iter().find(|entry| !is_valid(entry)) {
                return invalid(format!("{entry:?} in `{field}` is not {wanted}"));
            }
        }
        web::check_headers(&self.headers)?;
        self.check_tokens()?;
        self.check_cache()?;
        self.check_indexes()?;
        triggers::check(&self.triggers, |script| {
            self.main.as_ref() != Some(script) && !self.callable.contains_key(script)
        })?;
        self.check_jobs()
    }

    fn check_tokens(&self) -> Result<()> {
        self.callable.iter().try_for_each(|(script, callable)| {
            let checked = match &callable.tokens {
                Some(_) if callable.run_as == RunAs::Owner => {
                    Err(Error::invalid("remove `run_as`: `tokens` gives the owner's permissions, and without the list, `run_as` would give them to everyone"))
                }
                Some(names) if names.len() > TOKEN_NAMES_MAX => Err(Error::invalid(format!("`tokens` has at most {TOKEN_NAMES_MAX} names"))),
                names => names.iter().flatten().try_for_each(|name| named_token::check_name(name)),
            };
            checked.map_err(|error| Error::invalid(format!("app.toml: `callable.{}`: {error}", script.escape_debug())))
        })
    }

    fn check_cache(&self) -> Result<()> {
        self.cache.iter().try_for_each(|(path, rule)| match rule.problem(path, &self.get_writes) {
            Some(problem) => {
                Err(Error::invalid(format!("app.toml: {path:?} in `cache` {problem}")))
            }
            None => Ok(()),
        })
    }

    fn check_indexes(&self) -> Result<()> {
        if self.indexes.len() > INDEXES_MAX {
            return Err(Error::invalid(format!(
                "app.toml: an app is limited to {INDEXES_MAX} indexes"
            )));
        }
        self.indexes.iter().try_for_each(|(name, definition)| {
            let checked = IndexName::parse(name).and_then(|_| definition.check());
            checked.map_err(|error| {
                Error::invalid(format!("app.toml: `indexes.{}`: {error}", name.escape_debug()))
            })
        })
    }

    fn check_jobs(&self) -> Result<()> {
        let about = |table: &str, name: &str, error: Error| {
            Error::invalid(format!("app.toml: `{table}.{}`: {error}", name.escape_debug()))
        };
        if self.jobs.len().max(self.endpoints.len()) > DECLARED_MAX {
            return Err(Error::invalid(format!(
                "app.toml: an app is limited to {DECLARED_MAX} jobs and as many endpoints"
            )));
        }
        for (name, job) in &self.jobs {
            job.check(name).map_err(|error| about("jobs", name, error))?;
            if self.main.as_ref() == Some(&job.script) || self.callable.contains_key(&job.script) {
                return Err(about(
                    "jobs",
                    name,
                    Error::invalid(
                        "its script cannot be `main` or [callable]: share code through a module",
                    ),
                ));
            }
        }
        let check = |(name, endpoint): (&String, &EndpointConfig)| {
            OutboundEndpoint::from(endpoint.clone())
                .check(name)
                .map_err(|error| about("endpoints", name, error))
        };
        self.endpoints.iter().try_for_each(check)
    }
}

fn is_prefix(text: &str) -> bool {
    text.starts_with('/')
        && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"*?#".contains(&byte))
}

/// Accepts only what a browser can send as `Origin`: any other entry would never match.
fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return text == "*" };
    let is_legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || ".-_:[]".contains(c);
    let has_default_port =
        matches!((scheme, host.rsplit(':').next()), ("http", Some("80")) | ("https", Some("443")));
    [scheme, host].iter().all(|part| !part.is_empty() && part.chars().all(is_legal))
        && !has_default_port
}
