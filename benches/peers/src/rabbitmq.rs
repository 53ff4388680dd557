//! A quorum queue of RabbitMQ on three nodes: publisher confirms, and acknowledgements by hand.

use anyhow::{Context as _, Result, ensure};
use futures_util::StreamExt as _;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions, QueueDeclareOptions, QueueDeleteOptions,
    },
    types::{AMQPValue, FieldTable},
};

use crate::{Consumer, Peer, Producer};

/// The node on which a queue's leader will be: where its clients are best off.
const LEADER: u16 = 5671;
/// `delivery_mode` of a message that outlives its server.
const PERSISTENT: u8 = 2;

pub(crate) struct RabbitMq {
    asking: Client,
}

/// A connection, and the one channel on it.
pub(crate) struct Client {
    queue: &'static str,
    channel: Channel,
    _connection: Connection,
}

impl RabbitMq {
    pub(crate) async fn with_an_empty_queue(queue: &'static str) -> Result<Self> {
        let asking = connect(LEADER, queue).await?;
        asking.channel.queue_delete(queue.into(), QueueDeleteOptions::default()).await?;
        asking.declare(false).await?;
        Ok(Self { asking })
    }
}

async fn connect(port: u16, queue: &'static str) -> Result<Client> {
    let address = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let connected = Connection::connect(&address, ConnectionProperties::default()).await;
    let connection = connected.with_context(|| format!("no RabbitMQ at 127.0.0.1:{port}"))?;
    Ok(Client { queue, channel: connection.create_channel().await?, _connection: connection })
}

/// The number of ready messages, from the node at this port.
pub(crate) async fn count(port: u16, queue: &'static str) -> Result<u32> {
    connect(port, queue).await?.declare(true).await
}

impl Client {
    /// Returns the number of ready messages.
    async fn declare(&self, passive: bool) -> Result<u32> {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let options = QueueDeclareOptions { durable: true, passive, ..Default::default() };
        Ok(self.channel.queue_declare(self.queue.into(), options, arguments).await?.message_count())
    }
}

impl Peer for RabbitMq {
    type Producer = Client;
    type Consumer = Consuming;

    async fn producer(&self) -> Result<Client> {
        let client = connect(LEADER, self.asking.queue).await?;
        client.channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(client)
    }

    async fn consumer(&self, held: usize) -> Result<Consuming> {
        let client = connect(LEADER, self.asking.queue).await?;
        let channel = &client.channel;
        channel.basic_qos(held.try_into()?, BasicQosOptions::default()).await?;
        let options = BasicConsumeOptions::default();
        let deliveries = channel
            .basic_consume(client.queue.into(), "".into(), options, FieldTable::default())
            .await?;
        Ok(Consuming { deliveries, client })
    }

    async fn left(&self) -> Result<u64> {
        Ok(self.asking.declare(true).await?.into())
    }
}

impl Producer for Client {
    async fn add(&self, payload: &'static [u8]) -> Result<()> {
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let options = BasicPublishOptions::default();
        let confirmation = self
            .channel
            .basic_publish("".into(), self.queue.into(), options, payload, properties)
            .await?
            .await?;
        ensure!(confirmation.is_ack(), "the server refused a job");
        Ok(())
    }
}

pub(crate) struct Consuming {
    client: Client,
    deliveries: lapin::Consumer,
}

impl Consumer for Consuming {
    async fn complete_next(&mut self) -> Result<()> {
        let delivery = self.deliveries.next().await.context("the server ended a consumer")??;
        self.client.channel.basic_ack(delivery.delivery_tag, BasicAckOptions::default()).await?;
        Ok(())
    }
}
