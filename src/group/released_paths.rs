//! Keeps the paths under which releases have exported the types of services. Nothing in this crate uses them.

pub use crate::services::{
    Awaited, BucketShares, Encoding, Ending, Event, LiveCall, LiveStream, Reason, RouteCheck,
    Stepped, Update, Waiter, Watch,
};
