//! The Luau machine: its compiler, its sandbox and its limits. Nothing here knows what a script is used for.

pub(super) mod allowed;
pub(crate) mod binding;
pub(super) mod blocks;
pub(super) mod budget;
pub(super) mod bytecode;
pub(super) mod cache;
pub(super) mod calls;
pub mod compile;
pub(super) mod compiled;
pub(crate) mod fallible;
pub(super) mod flags;
pub(super) mod globals;
pub(super) mod layout;
pub(super) mod lexer;
pub(crate) mod raw;
pub(super) mod results;
mod sampler;
pub(super) mod sandbox;
pub(super) mod shapes;
pub(crate) mod stack;
