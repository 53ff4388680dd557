//! Jobs of `queue`, over one connection of its client.

use anyhow::Result;
use quorate_client::{Client, Options, wire::AddRequest};

use crate::{Producer, night::TIMEOUT};

pub(crate) struct Small(Client);

impl Small {
    /// Adds jobs through the server at this port.
    pub(crate) fn to(port: u16) -> Result<Self> {
        Ok(Self(Client::new(Options {
            addresses: vec![format!("http://127.0.0.1:{port}").parse()?],
            timeout: TIMEOUT,
            patience: Options::DEFAULT_PATIENCE,
            access_token: None,
        })))
    }
}

impl Producer for Small {
    async fn add(&self, payload: &'static [u8]) -> Result<()> {
        let job = AddRequest::new(&str::from_utf8(payload)?)?;
        self.0.add(AddRequest { queue: Some("small".parse()?), ..job }).await?;
        Ok(())
    }
}
