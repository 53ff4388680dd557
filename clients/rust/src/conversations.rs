//! Plays the situations that all clients share: `clients/conversations`.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use serde_json::{Map, Value, json, value::to_raw_value};

use crate::{
    ClientError, Coalescing, Leases, Lost,
    scripted::{Reply, Server, closed_client_of},
    wire::queue::{JobId, QueueName, WorkerId},
    wire::{AddRequest, Applied, ClaimRequest, Work},
};

#[tokio::test]
#[ignore = "slow"]
async fn every_conversation_goes_as_it_does_for_the_other_clients() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../conversations");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let scripts =
        files.filter(|file| file.extension().is_some_and(|extension| extension == "json"));
    let mut played = 0;
    for file in scripts {
        let script: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        play(&file.display().to_string(), &script).await;
        played += 1;
    }
    assert!(played >= 8, "{played}");
}

async fn play(name: &str, script: &Value) {
    let mut servers = vec![];
    for steps in script["servers"].as_array().unwrap() {
        let steps = steps.as_array().unwrap().iter().map(reply);
        servers.push(Server::start_closed(steps.collect()).await);
    }
    let addresses: Vec<_> = servers.iter().map(|server| &server.address).collect();
    let timeout_ms = script["timeout_ms"].as_u64().unwrap_or(10_000);
    let client = Coalescing::new(closed_client_of(&addresses, timeout_ms));
    let begun = Instant::now();
    let came = make(&client, &script["does"]).await;
    let lasted = begun.elapsed();
    match (came, &script["fails_with"]) {
        (Ok(came), Value::Null) => {
            for (key, expected) in script["comes_to"].as_object().unwrap() {
                assert_eq!(&came[key], expected, "{name}: {key}");
            }
        }
        (Err(error), expected) if expected["code"] == "unknown" => {
            let is_unknown = match &error {
                ClientError::Api(error) => error.applied == Applied::Unknown,
                other => matches!(other, ClientError::Unknown { .. }),
            };
            assert!(is_unknown, "{name}: {error}");
        }
        (Err(ClientError::Api(error)), expected) => {
            let reported = json!({"code": error.code, "message": error.error, "field": error.details.get("field")});
            assert_eq!(&reported, expected, "{name}");
        }
        (came, expected) => panic!("{name}: {came:?} instead of {expected}"),
    }
    let within = Duration::from_millis(script["within_ms"].as_u64().unwrap_or(10_000));
    assert!(lasted <= within, "{name}: {lasted:?}");
    assert!(
        !servers.iter().any(Server::is_misused),
        "{name}: a request in clear, or without the token"
    );
    let calls: Vec<_> = servers.iter().flat_map(Server::calls).collect();
    if let Some(requests) = script["requests"].as_u64() {
        assert_eq!(calls.len() as u64, requests, "{name}: {calls:?}");
    }
    if let Some(location) = script["all_have"].as_str() {
        let location = format!("/{}", location.replace('.', "/"));
        let same: Vec<_> = calls.iter().map(|(_, body)| body.pointer(&location)).collect();
        assert!(
            same[0].is_some() && same.iter().all(|value| *value == same[0]),
            "{name}: {same:?}"
        );
    }
}

fn reply(step: &Value) -> Reply {
    let says = &step["says"];
    match (step["status"].as_u64(), says.as_str()) {
        _ if step["hangs"] == true => Reply::Hang,
        _ if step["closes"] == true => Reply::Drop,
        (None, _) => Reply::Json(says.clone()),
        (Some(status), text) => {
            let text = text.map_or_else(|| says.to_string(), str::to_owned);
            Reply::Text(status.try_into().unwrap(), text.leak())
        }
    }
}

async fn make(client: &Coalescing, does: &Value) -> Result<Map<String, Value>, ClientError> {
    let queue = does["queue"].as_str().map(|queue| QueueName::parse(queue).unwrap());
    let came = if does["call"] == "add" {
        let job = AddRequest {
            payload: Some(to_raw_value(&does["payload"]).unwrap()),
            work_id: does["id"].as_str().map(|id| JobId::parse(id).unwrap()),
            queue,
            priority: does["priority"].as_u64().map(|priority| priority.try_into().unwrap()),
            unique: does["unique"].as_str().map(str::to_owned),
            ..AddRequest::default()
        };
        let added = client.add(job).await?;
        json!({"id": added.work_id, "is_duplicate": added.duplicate})
    } else {
        let worker = WorkerId::parse("w").unwrap();
        let claim = ClaimRequest {
            queues: queue.into_iter().collect(),
            ..ClaimRequest::new(worker.clone())
        };
        let Some(Work::Granted(work)) = client.claim(claim).await? else { panic!("no job") };
        let lease = Leases::new(client.client(), worker).hold(&work);
        let why = tokio::time::timeout(Duration::from_secs(30), lease.lost()).await.unwrap();
        json!({"lost": match why {
            Lost::Taken => "lost",
            Lost::Cancelled => "cancel_requested",
            Lost::Expired => "expired",
        }})
    };
    Ok(came.as_object().unwrap().clone())
}
