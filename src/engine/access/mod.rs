//! Tokens and key rotation, and the permissions that a credential has in a transaction.

pub mod authority;
pub mod last_use;
pub mod named_token;
pub mod rotation;
pub mod token;
