// Package quorate enqueues and runs the jobs of Quorate, a replicated work queue.
//
// Declare a [Task] once, and use it on both sides. [Task.Add] enqueues a job through a [Client], and [Task.AddTx]
// does so in a database transaction. [Task.Handle] registers the function that a [Worker] runs for each job.
//
// Delivery is at-least-once, so handlers must be idempotent. A handler's error retries the job with its backoff;
// [RetryAfter], [Snooze], [PauseQueue] and [Refuse] choose otherwise.
//
// # Workflows
//
// A handler that calls [Step], [Sleep], [Receive], [Call] or [Gather] is a workflow. The outcomes of these
// calls are saved in the cluster. While the job waits, it occupies no worker: the call returns [ErrSuspended], the
// handler returns that error, and later the handler runs again from the top and gets the saved outcomes.
//
// So keep the code outside steps deterministic. Steps may run in several goroutines, if the handler waits for all of
// them, as errgroup does. Don't branch on which one finished first, because that differs between runs.
//
// The server stops a job whose run skips a step that an earlier run began, as after a deploy. The job continues after a
// rollback, or once [Changed] names the step.
package quorate
