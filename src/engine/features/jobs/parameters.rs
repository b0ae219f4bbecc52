//! The parameters of the endpoints of jobs.

use crate::api::parameters::parameters;

parameters! {
    JOB_STATE: query "jobState" as "state", OneOf(&["scheduled", "queued", "sending", "failed"]), "Only jobs in this state";
    JOB_PREFIX: query "jobPrefix" as "prefix", Text, "Only jobs whose ID begins with this";
    JOB_LIMIT: query "jobLimit" as "limit", Integer(u64::MAX), "Maximum number of jobs; default and maximum: 10000";
}
