//! A work-queue stream of NATS JetStream with three replicas, and one pull consumer. As it comes, NATS acknowledges a
//! job before any replica has synced it.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use async_nats::jetstream::{
    self, Context,
    consumer::{AckPolicy, PullConsumer, pull},
    stream::{self, RetentionPolicy, StorageType},
};
use futures_util::StreamExt as _;
use tokio::time::sleep;

use crate::{Consumer, Peer, Producer};

const STREAM: &str = "JOBS";
const SUBJECT: &str = "jobs";
const CONSUMER: &str = "workers";
/// How often the stream is asked for until the servers have found each other.
const TRIES: usize = 40;

pub(crate) struct Nats {
    /// Where the stream's leader is.
    server: String,
}

impl Nats {
    pub(crate) async fn with_an_empty_stream() -> Result<Self> {
        let asking = connect("127.0.0.1:4221").await?;
        // There may be none.
        _ = asking.delete_stream(STREAM).await;
        let mut tries = 0;
        let mut stream = loop {
            let config = stream::Config {
                name: STREAM.into(),
                subjects: vec![SUBJECT.into()],
                retention: RetentionPolicy::WorkQueue,
                storage: StorageType::File,
                num_replicas: 3,
                ..Default::default()
            };
            match asking.create_stream(config).await {
                Ok(stream) => break stream,
                Err(error) if tries == TRIES => return Err(error.into()),
                Err(_) => sleep(Duration::from_millis(250)).await,
            }
            tries += 1;
        };
        let config = pull::Config {
            durable_name: Some(CONSUMER.into()),
            ack_policy: AckPolicy::Explicit,
            max_ack_pending: 20_000,
            ..Default::default()
        };
        stream.create_consumer(config).await?;
        let cluster = stream.info().await?.cluster.as_ref();
        let leader = cluster.and_then(|cluster| cluster.leader.as_deref());
        // `throughput_comparison.sh` calls them n1 to n3.
        let number =
            leader.and_then(|name| name.strip_prefix('n')).context("the stream has no leader")?;
        Ok(Self { server: format!("127.0.0.1:422{number}") })
    }
}

async fn connect(server: &str) -> Result<Context> {
    let options = async_nats::ConnectOptions::new().ignore_discovered_servers();
    let client = options.connect(server).await.with_context(|| format!("no NATS at {server}"))?;
    Ok(jetstream::new(client))
}

impl Peer for Nats {
    type Producer = Context;
    type Consumer = pull::Stream;

    async fn producer(&self) -> Result<Context> {
        connect(&self.server).await
    }

    async fn consumer(&self, held: usize) -> Result<pull::Stream> {
        let stream = connect(&self.server).await?.get_stream(STREAM).await?;
        let consumer: PullConsumer =
            stream.get_consumer(CONSUMER).await.map_err(|error| anyhow!(error))?;
        Ok(consumer.stream().max_messages_per_batch(held).messages().await?)
    }

    async fn left(&self) -> Result<u64> {
        let mut stream = connect(&self.server).await?.get_stream(STREAM).await?;
        Ok(stream.info().await?.state.messages)
    }
}

impl Producer for Context {
    async fn add(&self, payload: &'static [u8]) -> Result<()> {
        self.publish(SUBJECT, payload.into()).await?.await?;
        Ok(())
    }
}

impl Consumer for pull::Stream {
    async fn complete_next(&mut self) -> Result<()> {
        let message = self.next().await.context("the server ended a consumer")??;
        message.ack().await.map_err(|error| anyhow!(error))
    }
}
