//! The destination of a client's warnings.

use std::{fmt, sync::Arc};

use crate::Client;

/// The function that receives a client's warnings. Clones share it.
#[derive(Clone)]
pub(super) struct WarningHandler(Arc<dyn Fn(&str) + Send + Sync>);

impl Default for WarningHandler {
    fn default() -> Self {
        Self(Arc::new(|text: &str| tracing::warn!("{text}")))
    }
}

impl fmt::Debug for WarningHandler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WarningHandler").finish_non_exhaustive()
    }
}

impl Client {
    /// Passes the client's warnings to `warn` instead of `tracing`. [`Client::get`] warns of failed attempts and dead letters.
    /// `warn` runs inside the call, so it shouldn't block.
    #[must_use]
    pub fn on_warning(mut self, warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.warning_handler = WarningHandler(Arc::new(warn));
        self
    }

    /// Turns off the warnings of [`Client::get`] about failed attempts. Each call repeats them, which doesn't suit a loop of short waits.
    #[must_use]
    pub const fn without_attempt_warnings(mut self) -> Self {
        self.warns_of_attempts = false;
        self
    }

    pub(super) fn warn(&self, text: &str) {
        (self.warning_handler.0)(text);
    }
}
