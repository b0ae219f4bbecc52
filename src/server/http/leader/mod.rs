//! Passes writes to the leader, by redirecting or forwarding them.

pub(crate) mod forward;
pub(super) mod redirect;
pub(super) mod route;
