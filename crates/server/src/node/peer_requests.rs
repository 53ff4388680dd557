//! Handles the requests of other nodes. A node never forwards such a request: if it isn't the leader, it responds with an
//! error, and the sender looks for the leader again.

use std::{sync::Arc, time::Duration};

use raft::{JoinRequest, JoinResponse, Peer, PeerId, net::BoxFuture};
use state::Outcome;

use super::{
    CallerId,
    claim::ResponseByteBudget,
    components::Node,
    leases::LivenessAndLoad,
    local_state::ArchivePage,
    peers::{
        AttemptError, CommandBatch, ForwardedClaimWithCapacity, QuorumContact, Request,
        RequestHandler, Response, ServerFitness,
    },
};

impl RequestHandler for Node {
    fn respond(
        self: Arc<Self>,
        from: PeerId,
        request: Request,
        remaining: Duration,
    ) -> BoxFuture<'static, Response> {
        Box::pin(async move { respond(&self, from, request, remaining).await })
    }

    fn on_join(&self, from: &Peer, request: JoinRequest) -> JoinResponse {
        self.joins.respond(from, request)
    }
}

async fn respond(node: &Node, from: PeerId, request: Request, remaining: Duration) -> Response {
    match request {
        Request::Submit(submitted) => {
            Response::Submitted(on_submit(node, submitted, remaining).await)
        }
        Request::Claim(claim) => {
            on_claim(node, from, CallerId::ANONYMOUS, ForwardedClaimWithCapacity::plain(claim))
                .await
        }
        Request::ClaimWithCapacity(claim) => on_claim(node, from, CallerId::ANONYMOUS, claim).await,
        Request::ClaimOfCaller(caller, claim) => on_claim(node, from, caller, claim).await,
        Request::ClaimResult(settlement) => node.claims.sent().on_settle(settlement),
        Request::CancelClaim(withdrawal) => node.claims.received().on_forget(from, withdrawal),
        Request::Ping => node.claims.received().on_ping(from),
        Request::ReadIndex => {
            Response::ReadIndex(node.requests.reads().index_for_peer(remaining).await)
        }
        Request::Resigning { term } => {
            node.leader_changes.record_resignation(term);
            Response::Acknowledged
        }
        Request::Cause { term } => Response::Cause(node.leader_changes.cause_of(term)),
        Request::WorkerDown { worker, session } => {
            Response::WorkerDown(node.suspect_workers.vote_on(&node.sessions, &worker, session))
        }
        Request::ChangeVoters { change, wait_ms } => {
            let wait = Duration::from_millis(wait_ms).min(remaining);
            Response::VotersChanged(node.voter_changes.make(change, wait).await)
        }
        Request::TransferLeadership { to } => {
            Response::LeadershipTransferred(node.hand_over.to_voter(&to).await)
        }
        Request::Resources => Response::Resources(node.health.own(), node.health.own_space()),
        Request::Payload(payload) => Response::Payload(node.payloads.copy(payload).await),
        Request::Readiness(readiness) => {
            Response::Readiness(node.upgrade.on_readiness(from, readiness))
        }
        Request::Pollers => Response::Pollers(node.claims.workers().pollers()),
        Request::ListenFor { workers } => {
            node.suspect_workers.listen_for(&workers);
            Response::Acknowledged
        }
        Request::LivenessAndLoad { workers } => {
            match node.suspect_workers.liveness_and_load_of(&workers).await {
                LivenessAndLoad { report, is_unsure: true } => Response::BusyLiveness(report),
                LivenessAndLoad { report, .. } => Response::Liveness(report),
            }
        }
        Request::SlowDisk { sync_ms } => {
            node.health.record_slow_disk(from, sync_ms);
            Response::Acknowledged
        }
        Request::LowMemory(lack) => {
            node.health.record_memory_lack(from, lack);
            Response::Acknowledged
        }
        Request::CallersSince => Response::CallersSince {
            open_to: node.open_callers.open_to(),
            known_for_ms: node.open_callers.known_for_ms(),
        },
        Request::Condition { index } => Response::Condition(node.health.replicas().own(index)),
        Request::JobLogs(request) => {
            node.logs.on_request(request).await.map_or(Response::Declined, Response::JobLogs)
        }
        Request::SearchArchive(search) => match node.archive.search(*search).await {
            Ok(page) => Response::Archived(ArchivePage::to_erase(page)),
            Err(_) => Response::Declined,
        },
        Request::Fitness => Response::Fitness(ServerFitness::from_node(node)),
        Request::Dns => Response::Dns(node.health.dns().own()),
        Request::Contact => Response::Contact(QuorumContact::from_node(node)),
        Request::WallClock => {
            Response::WallClock { wall_ms: node.shared.agreed_clock.machine().wall_ms() }
        }
        Request::RetiredHealth | Request::RetiredLiveness | Request::RetiredCallers => {
            Response::Declined
        }
    }
}

async fn on_claim(
    node: &Node,
    from: PeerId,
    caller: CallerId,
    claim: ForwardedClaimWithCapacity,
) -> Response {
    let response = node.claims.received().on_claim(from, caller, claim).await;
    response.unwrap_or_else(|refusal| Response::Claimed(Err(refusal)))
}

async fn on_submit(
    node: &Node,
    submitted: Vec<CommandBatch>,
    remaining: Duration,
) -> Vec<Result<Vec<Outcome>, AttemptError>> {
    // Enqueue all submissions before waiting for the first, so that they share a log entry.
    let take_in = |submitted| node.requests.enqueue_forwarded(&submitted, remaining);
    let pending: Vec<_> = submitted.into_iter().map(take_in).collect();
    let mut responses = Vec::with_capacity(pending.len());
    let mut budget = ResponseByteBudget::default();
    for pending in pending {
        let attempt = match pending {
            Ok(pending) => pending.outcome().await,
            Err(attempt_error) => Err(attempt_error),
        };
        let attempt = attempt.and_then(|outcomes| node.claims.grants().fit(outcomes, &mut budget));
        responses.push(attempt);
    }
    responses
}
