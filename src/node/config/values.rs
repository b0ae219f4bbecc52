//! Types of options that are more than a number or a text.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The clients that may create buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum CreateBuckets {
    /// Local clients of a node that listens only on loopback and trusts no proxy. Others need the admin key.
    Local,
    /// Every client.
    Open,
    /// Clients that send the admin key.
    Admin,
}

/// The way of a script call from a follower to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ScriptRouting {
    /// The follower redirects the client to the leader with 307.
    Redirect,
    /// The follower forwards the request to the leader.
    Forward,
}

/// The connections that a port with a certificate takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Only TLS.
    Require,
    /// TLS, and also connections without it. Use this while a cluster migrates to TLS.
    Allow,
}

/// A feature that is on by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Toggle {
    /// Enabled.
    On,
    /// Disabled.
    Off,
}

/// The number of a node, or the wish for a free one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "`node-id` is a number or \"auto\"")]
pub enum OwnId {
    /// This number.
    Given(u64),
    /// A free number of the cluster's choice.
    #[serde(with = "auto")]
    Auto,
}

impl FromStr for OwnId {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        match text {
            AUTO => Ok(OwnId::Auto),
            _ => text.parse().map(OwnId::Given).map_err(|_| format!("write a number or `{AUTO}`")),
        }
    }
}

const AUTO: &str = "auto";

/// [`OwnId::Auto`] in the configuration file.
mod auto {
    use serde::{Deserialize, Deserializer, Serializer, de};

    use super::AUTO;

    pub(super) fn serialize<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(AUTO)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            AUTO => Ok(()),
            other => Err(de::Error::custom(format!("`{other}` is neither a number nor `{AUTO}`"))),
        }
    }
}

/// Sizes: a number of bytes, or one with a unit such as `1GiB` or `500MB`.
pub(super) mod size {
    use serde::{Deserialize, Deserializer, de};

    /// Parses one.
    pub fn parse<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
        let bytes = text.parse().or_else(|_| parse_size::parse_size(text)).ok();
        bytes
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or("write bytes, or a size such as 64MiB or 1GB")
    }

    pub(in crate::config) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
        deserializer: D,
    ) -> Result<Option<T>, D::Error> {
        let text = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => text,
            other => other.to_string(),
        };
        parse(&text).map(Some).map_err(de::Error::custom)
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Addresses separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

impl FromStr for Addresses {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let trimmed = text.split(',').map(str::trim).filter(|address| !address.is_empty());
        Ok(Addresses(trimmed.map(str::to_owned).collect()))
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

impl Serialize for Addresses {
    fn serialize<S: serde::Serializer>(&self, s: S) -> std::result::Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Addresses {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> std::result::Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A secret. It is never printed: not by `{:?}`, and not by `--print-config`.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for Secret {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        Ok(Secret(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl Serialize for Secret {
    fn serialize<S: serde::Serializer>(&self, s: S) -> std::result::Result<S::Ok, S::Error> {
        s.serialize_str("(set, not shown)")
    }
}

/// Returns true for an address that means all interfaces, such as `0.0.0.0`: nobody can connect to it.
pub(super) fn is_unspecified(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}
