//! The admin key, and the previous one during its rotation. Both are options, so they work without a quorum.

use kvdb_engine::access::last_use;
use kvdb_engine::policy::Credential;
use kvdb_rows::error::Result;
use kvdb_rows::kv::DIRECTORY;

use super::Node;
use crate::config::Config;

/// The ID of the previous admin key in the list of the cluster's tokens.
pub const PREVIOUS_ADMIN_KEY: &str = "previous-admin-key";

pub(super) struct AdminKeys {
    current: Option<String>,
    /// With the end of its validity, in milliseconds since 1970.
    previous: Option<(String, u64)>,
}

impl AdminKeys {
    pub(super) fn new(config: &Config) -> Result<Self> {
        let previous = config.previous_admin_key.as_ref().map(|key| key.expose().to_owned());
        Ok(AdminKeys {
            current: config.admin_key.as_ref().map(|key| key.expose().to_owned()),
            previous: previous.zip(config.previous_admin_key_until()?),
        })
    }
}

impl Node {
    /// Returns true for an admin key that is valid now; never if none is configured.
    pub fn is_admin(&self, credential: &Credential) -> bool {
        self.name_admin_key(credential).is_some()
    }

    /// Names the admin key that a credential is, for logs.
    pub fn name_admin_key(&self, credential: &Credential) -> Option<&'static str> {
        let AdminKeys { current, previous } = &self.0.admin_keys;
        if current.as_ref().is_some_and(|key| credential.is(key)) {
            return Some("the admin key");
        }
        let now = self.0.host.clock.now_ms();
        previous.as_ref().filter(|(key, until)| now < *until && credential.is(key))?;
        last_use::record(DIRECTORY, PREVIOUS_ADMIN_KEY, now);
        Some("the previous admin key")
    }

    /// Returns true if an admin key is configured.
    pub fn has_admin_key(&self) -> bool {
        self.0.admin_keys.current.is_some()
    }

    /// The time at which this node stops accepting the previous admin key, if that is still to come.
    pub fn previous_admin_key_until(&self) -> Option<u64> {
        let (_, until) = self.0.admin_keys.previous.as_ref()?;
        Some(*until).filter(|until| self.0.host.clock.now_ms() < *until)
    }
}
