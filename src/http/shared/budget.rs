//! The limit on the memory of request bodies.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::wire::{ApiError, Code};

/// The memory that all request bodies share while they are being read.
#[derive(Debug, Clone)]
pub(crate) struct BodyMemoryBudget(Arc<Semaphore>);

/// One body's part of the [`BodyMemoryBudget`], until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct BudgetPermit(Option<OwnedSemaphorePermit>);

impl BodyMemoryBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes_max.min(Semaphore::MAX_PERMITS))))
    }

    pub(crate) fn take(&self, bytes: usize, part: &mut BudgetPermit) -> Result<(), ApiError> {
        let busy = || {
            ApiError::new(
                Code::RateLimited,
                "This node is reading too many large requests. Try again later.",
            )
            .with("retry_after_ms", 1000)
        };
        let bytes = u32::try_from(bytes).map_err(|_| busy())?;
        let more = Arc::clone(&self.0).try_acquire_many_owned(bytes).map_err(|_| busy())?;
        match &mut part.0 {
            Some(permit) => permit.merge(more),
            None => part.0 = Some(more),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_share_one_budget() {
        let budget = BodyMemoryBudget::new(10);
        let (mut one, mut other) = (BudgetPermit::default(), BudgetPermit::default());
        budget.take(6, &mut one).unwrap();
        assert_eq!(budget.take(6, &mut other).unwrap_err().code, Code::RateLimited);
        drop(one);
        budget.take(6, &mut other).unwrap();
    }
}
