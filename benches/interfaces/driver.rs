//! The driver of the Rust client. `feature_times.py` describes its arguments and its output.

#![expect(clippy::print_stdout, reason = "the benchmark reads its output")]

use std::{
    collections::HashMap,
    env,
    error::Error,
    fs::File,
    io::Write,
    time::{Duration, Instant},
};

use quorate_client::{
    Claimed, Client, Failure, ListRequest, Task, Tasks, Worker,
    queue::JobState,
    wire::{
        AddBatchRequest, BackupQuery, ClaimRequest, Item, LogItem, LogStatus, LogsQuery,
        MissedTimes, Overlapping, SetScheduleRequest, WriteLogsRequest,
    },
};
use tokio::time::sleep;

type Outcome<T> = Result<T, Box<dyn Error>>;
/// `{"text": …}`.
type Text = HashMap<String, String>;
/// `{"count": …}`.
type Count = HashMap<String, usize>;

const SLOTS: usize = 64;
const BATCH_JOBS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;
const DROPPED_PAUSE: Duration = Duration::from_millis(20);

fn payload(text: &str) -> Text {
    Text::from([("text".to_owned(), text.to_owned())])
}

async fn steps(args: Count, job: Claimed) -> Result<usize, Failure> {
    let mut sum = 0;
    for step in 0..args["count"] {
        sum += job.step(&format!("step-{step}"), || async { Ok::<usize, Failure>(1) }).await?;
    }
    Ok(sum)
}

async fn parent(child: Task<Text, usize>, args: Count, job: Claimed) -> Result<usize, Failure> {
    let items = vec![payload(&"x".repeat(78)); args["count"]];
    let results = job.gather("children", child, &items).await?;
    Ok(results.iter().sum())
}

/// The client has no buffer for logs, so the job sends all its lines at once, until they are stored.
async fn log(client: Client, args: Count, job: Claimed) -> Result<usize, Failure> {
    let line = "x".repeat(89) + "\n";
    let text = line.repeat(args["count"]);
    let item =
        LogItem { work_id: job.work_id.clone(), token: job.token, offset: 0, text, last: true };

    let request = WriteLogsRequest { items: vec![item] };
    loop {
        let receipts = client.write_logs(&request).await?.value.items;
        if matches!(&receipts[..], [Item::Done(it)] if it.status == LogStatus::Stored) {
            return Ok(args["count"]);
        }
        sleep(DROPPED_PAUSE).await;
    }
}

struct Driver {
    client: Client,
    name: &'static str,
    count: usize,
    text: String,
}

impl Driver {
    fn noop(&self) -> Task<Text, usize> {
        Task::new("noop").queue(self.name)
    }

    async fn work(&self) -> Outcome<()> {
        let child = self.noop();
        let client = self.client.clone();
        let tasks = Tasks::new()
            .on(self.noop(), |_, _| async { Ok(1) })
            .on(Task::new("steps").queue(self.name), steps)
            .on(Task::new("parent").queue(self.name), move |args, job| parent(child, args, job))
            .on(Task::new("log").queue(self.name), move |args, job| log(client.clone(), args, job));

        let claim = ClaimRequest::new(self.name.parse()?);
        Ok(Worker::new(&self.client, claim).concurrency(SLOTS).run_tasks(tasks).await?)
    }

    async fn add(&self) -> Outcome<usize> {
        for _ in 0..self.count {
            self.noop().add(&self.client, &payload(&self.text)).await?;
        }
        Ok(self.count)
    }

    async fn add_many(&self) -> Outcome<usize> {
        let batch_size = BATCH_JOBS_MAX.min(BATCH_BYTES_MAX / self.text.len());
        let payloads = vec![payload(&self.text); self.count];

        for batch in payloads.chunks(batch_size) {
            let items = batch.iter().map(|it| self.noop().request(it)).collect::<Result<_, _>>()?;
            let request = AddBatchRequest { items, atomic: true, request_id: None };
            self.client.add_batch(request).await?;
        }
        Ok(self.count)
    }

    async fn result(&self) -> Outcome<usize> {
        let mut sum = 0;
        for _ in 0..self.count {
            let added = self.noop().add(&self.client, &payload(&self.text)).await?;
            sum += added.result(Duration::from_mins(1)).await?;
        }
        Ok(sum)
    }

    async fn set_schedules(&self) -> Outcome<usize> {
        for number in 0..self.count {
            let name = format!("{}-{number}", self.name).parse()?;
            let schedule = SetScheduleRequest {
                cron: Some("30 3 * * *".to_owned()),
                time_zone: Some("Europe/Berlin".to_owned()),
                every_ms: None,
                job: self.noop().request(&payload(&self.text))?,
                missed: MissedTimes::default(),
                missed_max: 100,
                overlap: Overlapping::default(),
                paused: None,
                request_id: None,
            };
            self.client.set_schedule(&name, schedule).await?;
        }
        Ok(self.count)
    }

    async fn list_schedules(&self) -> Outcome<usize> {
        let mut found = 0;
        let mut after = None;
        loop {
            let page = self.client.schedules(after.as_ref()).await?.value;
            found += page.schedules.len();
            after = page.next;
            if after.is_none() {
                return Ok(found);
            }
        }
    }

    async fn read_log(&self) -> Outcome<usize> {
        let id = self.name.parse()?;
        let mut lines = 0;
        let mut query = LogsQuery::default();
        loop {
            let page = self.client.logs(&id, query).await?.value;
            lines += page.pieces.iter().map(|it| it.text.matches('\n').count()).sum::<usize>();

            let Some(next) = page.next else { return Ok(lines) };
            query.token = Some(next.token);
            query.offset = Some(next.offset);
        }
    }

    async fn list(&self, mut filter: ListRequest) -> Outcome<usize> {
        filter.queue = Some(self.name.parse()?);
        let mut found = 0;
        loop {
            let page = self.client.list(&filter).await?.value;
            found += page.items.len();
            filter.after = page.next;
            if filter.after.is_none() {
                return Ok(found);
            }
        }
    }

    async fn backup(&self) -> Outcome<usize> {
        let mut file = File::create(self.name)?;
        let mut download = self.client.backup(&BackupQuery::default()).await?;
        while let Some(chunk) = download.next().await {
            file.write_all(&chunk?)?;
        }
        file.sync_all()?;
        Ok(self.count)
    }

    async fn run(&self, action: &str) -> Outcome<usize> {
        match action {
            "add" => self.add().await,
            "add-many" => self.add_many().await,
            "result" => self.result().await,
            "set-schedules" => self.set_schedules().await,
            "list-schedules" => self.list_schedules().await,
            "read-log" => self.read_log().await,
            "list-state" => {
                let states = vec![JobState::Completed];
                self.list(ListRequest { states, ..ListRequest::default() }).await
            }
            "list-tag" => {
                let tags = vec![("customer".to_owned(), "7".to_owned())];
                self.list(ListRequest { tags, ..ListRequest::default() }).await
            }
            "backup" => self.backup().await,
            _ => Err(format!("unknown action: {action}").into()),
        }
    }
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [action, name, count, text] = arguments.try_into().or(Err("expected four arguments"))?;
    let driver =
        Driver { client: Client::from_env()?, name: name.leak(), count: count.parse()?, text };
    if action == "work" {
        return driver.work().await;
    }

    driver.client.get(&"warm-up".parse()?, Duration::ZERO).await?;
    let began = Instant::now();
    let items = driver.run(&action).await?;
    println!("{} {items}", began.elapsed().as_secs_f64());
    Ok(())
}
