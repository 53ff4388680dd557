//! The calls for counts over time: rates and usage.

use std::fmt::Write as _;

use super::{Answer, Client, ClientError, Download, transport::RetryPolicy};
use crate::wire::{RatesQuery, RatesResponse, UsageQuery, UsageResponse, percent_encoded};

impl Client {
    /// How many jobs were added, completed and failed in each step of time, as the responding node has counted.
    pub async fn rates(&self, query: &RatesQuery) -> Result<Answer<RatesResponse>, ClientError> {
        let mut path = format!("/rates?steps={}&step_ms={}", query.steps, query.step_ms);
        for queue in &query.queue {
            _ = write!(path, "&queue={queue}");
        }
        self.read(&path, RetryPolicy::OneRound).await
    }

    /// Jobs, failures and run time by queue, type or share. Ignores the query's `format`.
    pub async fn usage(&self, query: &UsageQuery) -> Result<Answer<UsageResponse>, ClientError> {
        self.read(&usage_path(query), RetryPolicy::UntilDeadline).await
    }

    /// Like [`Client::usage`], as CSV with a line for each period and name.
    pub async fn usage_csv(&self, query: &UsageQuery) -> Result<Download, ClientError> {
        self.transport.open(&(usage_path(query) + "&format=csv")).await
    }
}

fn usage_path(query: &UsageQuery) -> String {
    let (by, step) = (query.by.as_str(), query.step.as_str());
    let (steps, consistency) = (query.periods(), query.freshness.as_str());
    let mut path = format!("/usage?by={by}&step={step}&steps={steps}&consistency={consistency}");
    if let Some(name) = &query.name {
        path += "&name=";
        path.push_str(&percent_encoded(name));
    }
    path
}
