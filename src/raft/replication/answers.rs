//! Reads a follower's answers to appends, and gives them to openraft.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::raft::StreamAppendResult;

use super::pipeline::Answers;
use super::rpc_error::{RpcError, interrupted, unreachable};
use crate::failpoint;
use crate::peer::Frames;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

/// Maximum time that a follower may take to have entries on disk.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the answers of a stream, and ends it if one is overdue. A stream without unanswered requests may be
/// silent for ever.
pub(super) fn read_answers<B, E>(
    body: B,
    answers: Answers,
) -> impl Stream<Item = Result<StreamAppendResult<TypeConfig>, RpcError>> + Send + use<B, E>
where
    B: Stream<Item = Result<Bytes, E>> + Send + Unpin,
    E: std::fmt::Display,
{
    let frames = Frames::<_, wire::StreamAppendResult>::new("append answer", body);
    futures::stream::unfold(Some((frames, answers)), |state| async move {
        let (mut frames, answers) = state?;
        answers.done();
        loop {
            match tokio::time::timeout(APPEND_TIMEOUT / 4, frames.next()).await {
                Ok(Some(Ok(answer))) => {
                    if let Err(error) = failpoint::reach("append-response").await {
                        return Some((Err(interrupted(error)), None));
                    }
                    let answer = answer.into();
                    if answers.accept(&answer).await {
                        return Some((Ok(answer), Some((frames, answers))));
                    }
                }
                Ok(Some(Err(error))) => return Some((Err(interrupted(error)), None)),
                Ok(None) => return None,
                Err(_) if answers.oldest_wait() > APPEND_TIMEOUT => {
                    return Some((Err(unreachable("an append is overdue")), None));
                }
                Err(_) => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::mpsc::unbounded;

    use super::*;
    use crate::peer::frame;
    use crate::raft::replication::pipeline::pipeline;
    use crate::raft::testing::append;
    use crate::raft::types::log_id;

    /// The bytes of an answer.
    fn answer(index: u64) -> Result<Bytes, std::io::Error> {
        let matching: StreamAppendResult<TypeConfig> = Ok(Some(log_id(1, index)));
        Ok(frame(&wire::StreamAppendResult::from(matching)).unwrap())
    }

    /// A leader was paused, another one was elected, and the old one went on with old answers in its sockets.
    /// The first of them committed an entry. openraft sent the news of the commit to the other follower, and
    /// took that follower's old answer for one to the news. So the old answer confirmed a read that came
    /// after the pause.
    #[test]
    fn old_answer_does_not_confirm_a_later_request() {
        let (openraft, input) = unbounded();
        let (mut requests, answers) = pipeline(input);
        let (follower, body) = unbounded();
        let mut answers = Box::pin(read_answers(body, answers));
        openraft.unbounded_send(append(0, 1)).unwrap();
        openraft.unbounded_send(append(1, 1)).unwrap();
        assert!(requests.next().now_or_never().is_some());
        assert!(requests.next().now_or_never().is_some());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let _guard = runtime.enter();
        follower.unbounded_send(answer(1)).unwrap();
        assert!(
            answers.next().now_or_never().is_none(),
            "it would also count for the news of the commit"
        );
        follower.unbounded_send(answer(1)).unwrap();
        assert!(
            matches!(answers.next().now_or_never(), Some(Some(Ok(Ok(Some(id))))) if id == log_id(1, 1))
        );
        // openraft works with this answer until it asks for the next one.
        openraft.unbounded_send(append(1, 2)).unwrap();
        assert!(requests.next().now_or_never().is_none());
        assert!(answers.next().now_or_never().is_none());
        assert!(requests.next().now_or_never().is_some());
        drop(answers);
        assert!(requests.next().now_or_never().unwrap().is_none(), "the stream has ended");
    }
}
