//! The secrets that a run has seen, which no message may quote.

use super::kind::CallKind;
use crate::secrets::mask::Secrets;
use crate::secrets::placeholders::Placeholders;

#[derive(Default)]
pub(crate) struct SeenSecrets {
    pub(crate) values: Secrets,
    /// The texts that stand for secrets in requests and jobs.
    pub(crate) placeholders: Placeholders,
}

impl SeenSecrets {
    /// Begins with the secrets that the call's own input may contain.
    pub(super) fn begin(kind: &CallKind) -> Self {
        let mut seen = SeenSecrets::default();
        kind.job().iter().flat_map(|job| &job.secrets).for_each(|value| seen.values.add(value));
        seen
    }
}
