//! The commands for apps: `push`, `pull`, `secret` and `host`.

mod changes;
mod folder;
mod host;
mod imported;
mod pull;
mod push;
mod secret;
mod upload;

pub(super) use host::Host;
pub(super) use imported::ImportedApp;
pub(super) use pull::Pull;
pub(super) use push::Push;
pub(super) use secret::Secret;
