//! Requests that leave the cluster, for jobs and for `kvdb.fetch`: their endpoints, their contents and their outcomes.

pub mod endpoint;
pub mod exchange;
pub mod request;
pub mod s3;
