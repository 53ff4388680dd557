//! Sends every command of the log, for the tests of a full cluster. The calls are those of the harness.

#[path = "../../../../jepsen-like/src/scenario/filling/every_command.rs"]
mod script;

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use quorate::node::{NotAppliedReason, Unavailable};
use serde_json::{Value, json};
use state::{
    Action, AddToExistingQueue, ArchivedJob, CancelByToken, Command, Conditions, EraseArchived,
    JobNumber, LeaseRef, NewJob, Operation, QueueRestriction, SetLease, Signal, Token,
};

use crate::support::{TIMEOUT, TestNode};

/// `Operate` has the actions, closing would lock the test out, and the servers send the rest by themselves.
const NOT_SENT: &str = "Operate CloseCluster FireSchedule WorkerDown SwitchVersion BeginTerm \
    EvictFinishedJobs EvictRows SetShortage Audit RecordTokenUse";
/// These routes manage servers or their logs, and store nothing in the queue.
const NOT_CALLED: [&str; 4] = ["/admin/", "/cluster/", "/election/", "/work/logs"];

/// A queue with the leased jobs that the commands need.
pub(crate) struct EveryCommand {
    queue: &'static str,
    leases: Vec<(String, u64)>,
}

impl EveryCommand {
    pub(crate) async fn prepare(site: &TestNode, queue: &'static str) -> Self {
        let jobs = vec![json!({"queue": queue, "payload": 1}); script::JOBS];
        site.call("/work/add_batch", json!({"items": jobs})).await;
        let claim =
            json!({"node_id": "w", "queues": [queue], "max": script::JOBS, "lease_ms": "10m"});
        let claimed = site.call("/work/claim_batch", claim).await;
        let lease = |job: &Value| {
            (job["work_id"].as_str().unwrap().to_owned(), job["token"].as_u64().unwrap())
        };
        let every = Self {
            queue,
            leases: claimed["items"].as_array().unwrap().iter().map(lease).collect(),
        };
        every.play(site, true, None).await;
        every
    }

    /// Sends the commands, which end with a purge of the queue. `shortage` is the code of the refusals that may come.
    pub(crate) async fn send(self, site: &TestNode, shortage: Option<&str>) {
        for command in self.direct_commands() {
            let may_fail = shortage.is_some() && matches!(command, Command::AddToExistingQueue(_));
            match site.handle.submit(vec![command], TIMEOUT).await {
                Err(Unavailable::NotApplied(
                    NotAppliedReason::DiskFull | NotAppliedReason::MemoryFull,
                )) if may_fail => {}
                outcomes => drop(outcomes.unwrap()),
            }
        }
        self.play(site, false, shortage).await;
    }

    async fn play(&self, site: &TestNode, is_setup: bool, shortage: Option<&str>) {
        for call in
            script::calls(self.queue, &self.leases).iter().filter(|call| call.is_setup == is_setup)
        {
            let reply = site.send(call.method, &call.path, &[], call.body.as_bytes()).await;
            let body = reply.json();
            let mut items = body["items"].as_array().into_iter().flatten();
            let has_passed = reply.status < 300 && items.all(|item| item["code"].is_null());
            // A call may depend on one that was refused.
            let is_refused = |code| body["code"] == code || [404, 409].contains(&reply.status);
            assert!(
                has_passed || !call.must_pass && shortage.is_some_and(is_refused),
                "{call:?}: {body}"
            );
        }
    }

    /// The commands of the SQS API, of restricted tokens, of older servers, and of a discard in the archive.
    fn direct_commands(&self) -> [Command; 6] {
        let (id, token) = &self.leases[2];
        let lease_of = || LeaseRef { job: id.parse().unwrap(), token: Token(*token) };
        let queue = || self.queue.parse().unwrap();
        let job = NewJob { queue: queue(), ..NewJob::plain(self.queue.parse().unwrap()) };
        let late = LeaseRef { job: job.id.clone(), ..lease_of() };
        let signal = Signal { job: lease_of().job, name: "go".parse().unwrap(), value: "1".into() };
        // No job has this number, so the command erases nothing.
        let archived =
            ArchivedJob { number: JobNumber(u64::MAX), id: job.id.clone(), parent: None };
        let erase = EraseArchived { filter_text: self.queue.into(), jobs: vec![archived] };
        [
            Command::AddToExistingQueue(Box::new(AddToExistingQueue {
                job,
                conditions: Conditions::default(),
                key: None,
            })),
            Command::SetLease(SetLease { lease: lease_of(), lease_ms: 600_000 }),
            Command::CancelByToken(CancelByToken { lease: late, queue: queue() }),
            Command::SignalWithDigest { signal: Box::new(signal), digest: 7 },
            QueueRestriction(Arc::new([self.queue.parse().unwrap()].into()))
                .limit(Command::Start(lease_of())),
            Command::Operate(Operation {
                request_id: format!("{}-erase", self.queue).parse().unwrap(),
                action: Action::EraseArchived(Box::new(erase)),
            }),
        ]
    }
}

/// Serde lists the variants of an enum when it rejects an unknown one.
fn variants(unknown: serde_json::Result<impl Debug>) -> Vec<String> {
    unknown.unwrap_err().to_string().split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_has_every_command_and_every_writing_route() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let (every, calls) = (EveryCommand::prepare(&site, "q").await, script::calls("{}", &[]));

    let direct = every.direct_commands().map(|command| match command {
        Command::Operate(operation) => format!("{:?}", operation.action),
        command => format!("{command:?}"),
    });
    let named =
        calls.iter().map(|call| call.commands).chain([NOT_SENT]).flat_map(|value| value.split(' '));
    let named: BTreeSet<_> =
        named.chain(direct.iter().filter_map(|text| text.split(['(', ' ']).next())).collect();
    let all = [
        variants(serde_json::from_str::<Command>("\"?\"")),
        variants(serde_json::from_str::<Action>("\"?\"")),
    ];
    let all: BTreeSet<_> = all.iter().flatten().map(String::as_str).collect();
    assert_eq!(&all ^ &named, BTreeSet::new(), "every_command.txt must have a call for each");

    let document = site.get("/openapi.json").await.json();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let parts = path.split('/').map(|part| if part.starts_with('{') { "{}" } else { part });
        let path = parts.collect::<Vec<_>>().join("/");
        for method in methods.as_object().unwrap().keys().filter(|key| *key != "get") {
            assert!(
                NOT_CALLED.iter().any(|text| path.starts_with(text))
                    || calls
                        .iter()
                        .any(|call| call.method.eq_ignore_ascii_case(method) && call.path == path),
                "every_command.txt lacks {method} {path}"
            );
        }
    }
    every.send(&site, None).await;
}
