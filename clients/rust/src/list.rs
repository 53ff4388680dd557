//! The conditions for a list of jobs, as the path of a request.

use crate::{
    wire::queue::{JobState, QueueName, WorkType},
    wire::{LIST_LIMIT_DEFAULT, Past, percent_encoded},
};

/// Conditions that all must be met, for `GET /work/list`, `/work/count` and `/work/errors`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// The queue of the jobs.
    pub queue: Option<QueueName>,
    /// The states of the jobs; empty: any state.
    pub states: Vec<JobState>,
    /// The type of the jobs.
    pub work_type: Option<WorkType>,
    /// The tags and values that the jobs must have, all of them.
    pub tags: Vec<(String, String)>,
    /// Further conditions.
    pub past: Past,
    /// The most jobs to return, 1–1000. The default is 100, as in the HTTP API.
    pub limit: u32,
    /// The `next` of the previous page, unchanged; `None`: start with the first job.
    pub after: Option<String>,
}

impl Default for ListRequest {
    fn default() -> Self {
        Self {
            queue: None,
            states: Vec::new(),
            work_type: None,
            tags: Vec::new(),
            past: Past::default(),
            limit: LIST_LIMIT_DEFAULT,
            after: None,
        }
    }
}

impl ListRequest {
    /// The path of the request to `route`.
    pub(super) fn path(&self, route: &str) -> String {
        let mut path = format!("{route}?limit={}", self.limit.max(1));
        let mut add = |name: &str, value: &str| {
            path.extend(["&", name, "=", &percent_encoded(value)]);
        };
        if let Some(queue) = &self.queue {
            add("queue", queue.as_str());
        }
        for state in &self.states {
            add("state", state.as_str());
        }
        if let Some(work_type) = &self.work_type {
            add("work_type", work_type.as_str());
        }
        for (key, value) in &self.tags {
            add("tag", &format!("{key}:{value}"));
        }
        for (name, value) in self.past.parameters() {
            add(name, &value);
        }
        if let Some(after) = &self.after {
            add("after", after);
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        wire::queue::WorkerId,
        wire::{ErrorGroupId, ListQuery},
    };

    #[test]
    fn the_default_page_is_as_long_as_the_servers() {
        let path = ListRequest::default().path("");
        let sent = ListQuery::parse(path.strip_prefix('?')).unwrap();
        assert_eq!(sent.limit, ListQuery::parse(None).unwrap().limit);
    }

    #[test]
    fn a_server_reads_what_was_asked_for() {
        let request = ListRequest {
            queue: QueueName::parse("mail").ok(),
            states: vec![JobState::Pending, JobState::Failed],
            work_type: WorkType::parse("send").ok(),
            tags: vec![("a".into(), "b, &=%é:c".into()), ("d".into(), String::new())],
            past: Past {
                archived: Some(true),
                share: None,
                paused: None,
                waiting_for: "*".parse().ok(),
                stopped: Some(true),
                node_id: WorkerId::parse("w1").ok(),
                error: Some("no space & 100 %".into()),
                error_group: Some(ErrorGroupId(0x1f)),
                text: Some("\"n\": 1".into()),
                added_before_ms: Some(3),
                added_since_ms: Some(2),
                ended_since_ms: Some(1),
                ended_before_ms: Some(4),
                unchanged_since_ms: Some(5),
            },
            limit: 7,
            after: Some("c1-1f".into()),
        };
        let path = request.path("/work/list");
        let query = path.strip_prefix("/work/list?").unwrap();
        let read = ListQuery::parse(Some(query)).unwrap();
        assert_eq!((read.queue, read.work_type), (request.queue, request.work_type));
        assert_eq!((read.states, read.tags), (request.states, request.tags));
        assert_eq!(read.past, request.past);
        assert_eq!((read.limit, read.after.unwrap().to_string()), (7, "c1-1f".to_owned()));
    }
}
