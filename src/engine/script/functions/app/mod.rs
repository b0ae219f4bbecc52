//! The functions for applications: routes, forms, logins and signatures.

pub(super) mod cookies;
pub(super) mod form;
pub(super) mod password;
pub(super) mod serve;
pub(super) mod signatures;
