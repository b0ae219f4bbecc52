//! Keeps the paths under which releases have exported the types of `eval`.

pub use crate::eval::{
    Action, Allowed, BatchTime, BucketRequest, CallResult, Caller, Expiries, FailedRun, Failures,
    LogKind, LogPage, LogPosition, Logged, Maintenance, NextDue, PlacingRequest, Problem,
    ScriptStats, Stats, Step, StepResult, Wakeups, prepare,
};
