//! A trigger as `app.toml` declares it, and as the catalog stores it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The triggers by name, which is the order in which they run.
pub type Triggers = BTreeMap<String, Trigger>;

/// A script that runs inside each transaction that changes a key with its prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Trigger {
    /// The prefix of the keys that it covers.
    pub prefix: String,
    /// A private script of the app.
    pub script: String,
    /// The events that it sees. Default: all.
    #[serde(default = "Event::all")]
    pub on: BTreeSet<Event>,
}

/// The kind of a change.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "TriggerEvent")]
pub enum Event {
    /// The key was written.
    Set,
    /// The key was deleted.
    Delete,
    /// The key has expired.
    Expire,
}

impl Event {
    fn all() -> BTreeSet<Self> {
        [Event::Set, Event::Delete, Event::Expire].into()
    }

    /// Its name in `app.toml` and in scripts.
    pub fn name(self) -> &'static str {
        match self {
            Event::Set => "set",
            Event::Delete => "delete",
            Event::Expire => "expire",
        }
    }
}

/// A key with an event.
pub type Change = (Bytes, Event);
