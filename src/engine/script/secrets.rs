//! The secrets that a run has seen, which no message may quote.

use kvdb_core::kv::Secrets;
use kvdb_core::kv::jobs::references::Placeholders;

use super::kind::CallKind;

#[derive(Default)]
pub(super) struct SeenSecrets {
    pub(super) values: Secrets,
    /// The texts that stand for secrets in requests and jobs.
    pub(super) placeholders: Placeholders,
}

impl SeenSecrets {
    /// Begins with the secrets that the call's own input may contain.
    pub(super) fn begin(kind: &CallKind) -> Self {
        let mut seen = SeenSecrets::default();
        kind.job().iter().flat_map(|job| &job.secrets).for_each(|value| seen.values.add(value));
        seen
    }
}
