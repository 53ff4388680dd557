//! Tells the servers that a worker runs, and that it has stopped. Only lists of workers depend on this, so errors are ignored.

use std::{num::NonZeroU32, time::Duration};

use tokio::time::{sleep, timeout};

use crate::{Client, wire::AnnounceRequest, wire::queue::WorkerId};

const INTERVAL: Duration = Duration::from_mins(10);
/// How long the last announcement may delay the worker's exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Announces a worker while `work` runs, and its clean stop if that succeeds.
    ///
    /// # Errors
    /// Only the error of `work`.
    pub async fn announcing<E>(
        &self,
        worker: WorkerId,
        concurrency: usize,
        work: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let concurrency = u32::try_from(concurrency).ok().and_then(NonZeroU32::new);
        let request = AnnounceRequest { node_id: worker, concurrency, stopped: false };
        let mut is_announced = false;
        let announce = async {
            loop {
                is_announced |= self.announce(&request).await.is_ok();
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            ended = work => ended?,
            () = announce => {}
        }
        if is_announced {
            drop(
                timeout(STOP_TIMEOUT, self.announce(&AnnounceRequest { stopped: true, ..request }))
                    .await,
            );
        }
        Ok(())
    }
}
