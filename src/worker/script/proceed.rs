//! The request that asks whether a run keeps to the path of its job's earlier runs.

use quorate_client::ClientError;
use serde::{Deserialize, Serialize};
use state::StepName;
use wire::{ProceedRequest, ProceedResponse};

use super::{calls::CallName, job::ScriptJob};

/// What a run tells the servers about its path.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPath {
    /// All calls that the run has begun, whether it has replayed them or not.
    pub called: Vec<CallName>,
    /// The names and patterns from `queue changed`.
    pub changed: Vec<StepName>,
    /// Whether the servers have confirmed that the run misses no earlier call.
    pub is_caught_up: bool,
}

/// What a run is about to do.
#[derive(Clone, Copy)]
pub enum NextCall<'a> {
    /// Run the command of a step, which may have its own limit of attempts.
    Step(&'a StepName, Option<u32>),
    /// Begin a sleep, a receive or a set of children.
    Wait(&'a StepName),
    /// Complete or restart the job.
    End,
}

impl ScriptJob<'_> {
    /// Asks whether the run may go on. If it may not, the servers end the attempt, unless `keep_lease` is set.
    pub async fn request_proceed(
        &self,
        next: NextCall<'_>,
        path: &RunPath,
        keep_lease: bool,
    ) -> Result<ProceedResponse, ClientError> {
        let mut request =
            ProceedRequest { keep_lease, ..ProceedRequest::new(self.id.clone(), self.token) };
        match next {
            NextCall::Step(name, max_attempts) => {
                (request.step, request.max_attempts) = (Some(name.clone()), max_attempts);
            }
            NextCall::Wait(name) => request.wait = Some(name.clone()),
            NextCall::End => {}
        }
        if path.is_caught_up {
            (request.caught_up, request.called) = (true, None);
        } else {
            (request.called, request.changed) = (Some(path.called.clone()), path.changed.clone());
        }
        self.retrying(|| self.client.proceed(&request)).await
    }
}
