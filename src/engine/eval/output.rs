//! The result of evaluating a request.

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Failure};
use kvdb_rows::kv::{BucketId, BucketName, Command, Counts, Effect, Row, Write};

use super::agenda::Wake;
use crate::script::suspension::Suspension;
use crate::transaction::overlay::Overlay;
use crate::values::response::Response;

/// The result of a call: an answer, or an error with the revision at which it was judged.
pub type CallResult = std::result::Result<Response, Failure>;

/// The result of one run of a request.
pub struct Evaluation {
    /// The overlay that the request ran on, without the request's own writes.
    pub overlay: Overlay,
    /// The command and the response.
    pub output: Output,
    /// The result for the leader's own tasks, which have no use for a response.
    pub step: StepResult,
    /// The tasks that have new work.
    pub wake: Wake,
}

/// The ways in which a run ends.
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for each call")]
pub enum Output {
    /// The request wrote, or saw that time has passed. The response may leave once the command is applied.
    Wrote(Written, CallResult),
    /// The request wrote nothing. The response may leave once it is certain that the request read the newest state.
    Read(CallResult),
    /// The request did not run. The error may leave at once.
    Refused(Error),
    /// The run is discarded, and must be repeated with the result of this work.
    Suspended(Suspension),
}

/// The writes of a run.
pub struct Written {
    /// The log entry to propose.
    pub command: Command,
    /// The command's change of the bucket's counts.
    pub(crate) delta: Counts,
}

/// The effect of a step that the leader took by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// Nothing was done, as for a job that has changed since the step was planned.
    Skipped,
    /// The step took effect, and finished its work.
    Done,
    /// The step took effect, and there is more to do.
    More,
    /// A script failed, and the failure is recorded.
    Failed,
    /// A send is claimed.
    Claimed {
        /// The job's new version.
        version: u64,
    },
}

impl Evaluation {
    pub(crate) fn new(overlay: Overlay, output: Output) -> Self {
        let wake = match &output {
            Output::Wrote(written, _) => Wake::of(&written.command.effect),
            _ => Wake::default(),
        };
        Evaluation { overlay, output, step: StepResult::Skipped, wake }
    }
}

impl Written {
    /// Shows the writes to the bucket's next requests.
    pub fn add_to(self, overlay: &mut Overlay) {
        let Command { id, now, effect, .. } = self.command;
        let is_placing = matches!(effect, Effect::Place(_));
        if matches!(effect, Effect::ResetTime(_)) {
            overlay.reset_time(now);
        }
        overlay.push(id, now, overlay_writes(effect), self.delta);
        if is_placing {
            overlay.note_placing();
        }
    }
}

/// The writes of a command that later requests of the same bucket see before it is applied.
fn overlay_writes(effect: Effect) -> Vec<Write> {
    // A new bucket's number is not known yet. It is enough to show that the name is taken.
    let taken = |name: &BucketName| Write {
        row: Row::bucket(name),
        value: Some(encoding::encode(&BucketId(0)).unwrap_or_default().into()),
    };
    match effect {
        Effect::Write(writes) | Effect::Sweep(writes) | Effect::ResetTime(writes) => writes,
        Effect::CreateBucket { name, mut directory, .. } => {
            directory.push(taken(&name));
            directory
        }
        Effect::Receive { name, .. } => vec![taken(&name)],
        Effect::DeleteBucket { .. } | Effect::Place(_) => Vec::new(),
    }
}
