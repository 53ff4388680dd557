//! Gathers the jobs of a file into batches, and gives each job an id.

use std::collections::BTreeSet;

use state::{JobId, OnDuplicate};
use wire::{AddRequest, BATCH_DEPENDENCIES_MAX, BATCH_ITEMS_MAX};

use crate::cli::input::{
    job_defaults::JobDefaults,
    job_file::{ImportError, JobReader, ParsedJob, REQUEST_BYTES},
};

/// The most bytes of job texts in a batch: half the limit of a request, so that the added ids always fit.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Consecutive jobs, ready to be sent.
#[derive(Debug, Clone, Default)]
pub(super) struct Batch {
    /// The jobs, each with an id.
    pub(super) jobs: Vec<AddRequest>,
    /// The line in which each job begins, from 1.
    pub(super) lines: Vec<u64>,
    /// The length of each job's text, and of all together.
    sizes: Vec<usize>,
    bytes: usize,
    /// The total number of their dependencies.
    dependencies: usize,
    /// The number of other pieces of the same batch.
    pub(super) siblings: usize,
}

impl Batch {
    /// Whether it has to arrive after all earlier batches: a job depends on another or has a group, or its payload has to replace
    /// those of earlier lines.
    pub(super) fn must_keep_order(&self) -> bool {
        let is_ordered = |job: &AddRequest| {
            job.group.is_some() || job.on_duplicate == Some(OnDuplicate::Replace)
        };
        self.dependencies > 0 || self.jobs.iter().any(is_ordered)
    }

    /// Splits the batch into requests. Jobs that may refer to each other or depend on their order stay together.
    pub(super) fn into_pieces(self) -> Vec<Self> {
        let mut ids = BTreeSet::new();
        if self.bytes <= REQUEST_BYTES
            || self.jobs.iter().any(|job| job.is_related() || !ids.insert(&job.work_id))
        {
            return vec![self];
        }
        // The pieces have equal sizes. A small remainder would look like another client's work, and the import would yield to it.
        let count = self.bytes / REQUEST_BYTES;
        let (mut pieces, mut offset) =
            (vec![Self { siblings: count - 1, ..Self::default() }; count], 0);
        for ((job, line), bytes) in self.jobs.into_iter().zip(self.lines).zip(self.sizes) {
            pieces[(offset * count / self.bytes).min(count - 1)].push(ParsedJob {
                job,
                line,
                bytes,
                in_line: 0,
            });
            offset += bytes;
        }
        pieces.retain(|piece| !piece.jobs.is_empty());
        pieces
    }

    fn has_space_for(&self, found: &ParsedJob) -> bool {
        self.bytes + found.bytes <= BATCH_BYTES_MAX
            && self.dependencies + found.job.depends_on.len() <= BATCH_DEPENDENCIES_MAX
    }

    fn push(&mut self, found: ParsedJob) {
        self.dependencies += found.job.depends_on.len();
        self.jobs.push(found.job);
        self.lines.push(found.line);
        self.sizes.push(found.bytes);
        self.bytes += found.bytes;
    }
}

/// Reads batches until the file ends or a job is invalid. A job without a `work_id` gets an id made of the
/// import's id and its line, so a repeated import gives it the same id.
pub(super) struct BatchReader {
    jobs: JobReader,
    import_id: String,
    /// The defaults, and the most bytes that they add to a job.
    defaults: (JobDefaults, usize),
    /// A job that didn't fit into the previous batch.
    left_over: Option<ParsedJob>,
    is_over: bool,
}

impl BatchReader {
    pub(super) fn new(jobs: JobReader, import_id: &str, defaults: JobDefaults) -> Self {
        let bytes = defaults.option_bytes();
        Self {
            jobs,
            import_id: import_id.into(),
            defaults: (defaults, bytes),
            left_over: None,
            is_over: false,
        }
    }

    fn next_job(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        let Some(mut found) = self.jobs.next()? else { return Ok(None) };
        if found.job.work_id.is_none() {
            found.job.work_id = Some(self.id_of(&found)?);
        }
        self.defaults
            .0
            .complete(&mut found.job)
            .map_err(|reason| ImportError::at(found.line, reason))?;
        found.bytes += self.defaults.1;
        Ok(Some(found))
    }

    /// `IMPORT-LINE`; the second job of a line is `IMPORT-LINE.2`.
    fn id_of(&self, found: &ParsedJob) -> Result<JobId, ImportError> {
        let ParsedJob { line, in_line, .. } = found;
        let id = match in_line {
            1 => format!("{}-{line}", self.import_id),
            _ => format!("{}-{line}.{in_line}", self.import_id),
        };
        JobId::parse(&id)
            .map_err(|error| ImportError::Bad { line: *line, reason: error.to_string() })
    }

    fn fill(&mut self, batch: &mut Batch) -> Result<(), ImportError> {
        if let Some(found) = self.left_over.take() {
            batch.push(found);
        }
        while batch.jobs.len() < BATCH_ITEMS_MAX {
            let Some(found) = self.next_job()? else { break };
            if !batch.has_space_for(&found) {
                self.left_over = Some(found);
                break;
            }
            batch.push(found);
        }
        Ok(())
    }
}

/// A batch with a bad line is dropped, so that a small file adds all of its jobs or none.
impl Iterator for BatchReader {
    type Item = Result<Batch, ImportError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_over {
            return None;
        }
        let mut batch = Batch::default();
        let error = self.fill(&mut batch).err();
        self.is_over = error.is_some() || batch.jobs.is_empty();
        error.map(Err).or_else(|| (!self.is_over).then_some(Ok(batch)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::input::job_file::tests::jobs_in;

    fn of(text: &str) -> BatchReader {
        BatchReader::new(jobs_in(text), "imp", JobDefaults::default())
    }

    fn batches(text: &str) -> Vec<Batch> {
        of(text).map(Result::unwrap).collect()
    }

    #[test]
    fn lines_get_ids_that_a_repeated_import_gives_them_again() {
        let text =
            "{\"n\": 1}\n\n{\"work_id\": \"mine\", \"payload\": 2}\r\n{\"payload\": {\"n\": 3}}";
        for _ in 0..2 {
            let read = batches(text);
            assert_eq!(read.len(), 1);
            let batch = &read[0];
            let ids: Vec<_> =
                batch.jobs.iter().map(|job| job.work_id.as_ref().unwrap().as_str()).collect();
            assert_eq!(ids, ["imp-1", "mine", "imp-4"]);
            assert_eq!(batch.lines, [1, 3, 4]);
            assert_eq!(batch.jobs[0].payload.as_ref().unwrap().get(), "{\"n\":1}", "the shorthand");
        }
    }

    #[test]
    fn jobs_of_one_line_have_ids_of_their_own() {
        let read = batches("[{},{},\n{},{}]");
        let ids = read[0].jobs.iter().map(|job| job.work_id.as_ref().unwrap().as_str());
        assert_eq!(ids.collect::<Vec<_>>(), ["imp-1", "imp-1.2", "imp-2", "imp-2.2"]);
        assert_eq!(read[0].lines, [1, 1, 2, 2]);
    }

    #[test]
    fn a_bad_line_is_named_and_its_batch_is_dropped() {
        let first = |text| of(text).next().unwrap().unwrap_err().to_string();
        let error = first("{}\n{}\n{\"priority\": 101}\n{}\n");
        assert!(error.starts_with("line 3: ") && error.contains("priority"), "{error}");
        assert!(first("\n{\"a\": }\n").starts_with("line 2: "));
    }

    #[test]
    fn flags_fill_in_only_what_a_job_lacks() {
        let parse = |json: &str| AddRequest::parse(json.as_bytes()).unwrap();
        let flags = r#"{"work_type":"t","priority":9,"delay_ms":5,"tags":{"a":"1","b":"1"}}"#;
        let mut job =
            parse(r#"{"payload":1,"priority":2,"run_at_ms":4102444800000,"tags":{"a":"2"}}"#);
        JobDefaults { job: parse(flags), retry_for: None }.apply(&mut job);
        let filled = r#"{"payload":1,"work_type":"t","priority":2,"run_at_ms":4102444800000,"tags":{"a":"2","b":"1"}}"#;
        assert_eq!(serde_json::to_string(&job).unwrap(), filled);
    }

    #[test]
    fn the_default_cost_is_only_for_jobs_without_their_own() {
        let parse = |json: &str| AddRequest::parse(json.as_bytes()).unwrap();
        let defaults = JobDefaults { job: parse(r#"{"payload":1,"cost":5}"#), retry_for: None };

        for (json, cost) in [
            (r#"{"payload":1}"#, Some(5)),
            (r#"{"payload":1,"cost":2}"#, Some(2)),
            (r#"{"payload":1,"tags":{"quorate.cost":"2"}}"#, None),
        ] {
            let mut job = parse(json);
            defaults.apply(&mut job);
            assert_eq!(job.cost, cost, "{json}");
        }
    }

    #[test]
    fn a_job_cannot_contradict_the_named_queue() {
        let parse = |json: &str| AddRequest::parse(json.as_bytes()).unwrap();
        let defaults = JobDefaults { job: parse(r#"{"queue":"users"}"#), retry_for: None };

        assert!(defaults.check_queue(&parse(r#"{"queue":"users"}"#)).is_ok());
        assert!(defaults.check_queue(&parse(r#"{"queue":"eu"}"#)).unwrap_err().contains("is eu"));
    }

    #[test]
    fn a_batch_that_waits_for_or_replaces_jobs_keeps_its_order() {
        let must_keep_order = |text| batches(text)[0].must_keep_order();
        assert!(!must_keep_order(r#"{} {"payload": 1, "unique": "k"}"#));
        assert!(must_keep_order("{}\n{\"depends_on\": [\"imp-1\"]}\n"));
        assert!(must_keep_order(r#"{"payload": 1, "group": "g"}"#));
        assert!(must_keep_order(r#"{"payload": 1, "unique": "k", "on_duplicate": "replace"}"#));
    }

    #[test]
    fn a_batch_has_at_most_1000_jobs() {
        let sizes: Vec<_> =
            batches(&"{}\n".repeat(2001)).iter().map(|batch| batch.jobs.len()).collect();
        assert_eq!(sizes, [1000, 1000, 1]);
        assert!(batches("\n\n").is_empty());
    }

    #[test]
    fn a_batch_has_at_most_4_mib_of_lines() {
        let line = format!("{{\"payload\": \"{}\"}}\n", "x".repeat(1_000_000));
        let read = batches(&line.repeat(10));
        let sizes: Vec<_> = read.iter().map(|batch| batch.jobs.len()).collect();
        assert_eq!(sizes, [4, 4, 2]);
        let lines: Vec<u64> = read.iter().flat_map(|batch| batch.lines.clone()).collect();
        assert_eq!(lines, (1..=10).collect::<Vec<u64>>());
    }

    #[test]
    fn a_batch_has_at_most_10_000_dependencies() {
        let line = format!("{{\"depends_on\": {:?}}}\n", vec!["a"; 1000]);
        let sizes: Vec<_> =
            batches(&line.repeat(21)).iter().map(|batch| batch.jobs.len()).collect();
        assert_eq!(sizes, [10, 10, 1]);
    }

    #[test]
    fn only_unrelated_jobs_are_sent_in_pieces() {
        let plain = format!("{{\"payload\": \"{}\"}}\n", "x".repeat(300_000)).repeat(4);
        let pieces = |field: &str| {
            let batch = batches(&format!("{plain}{{\"payload\": 1, {field}}}")).remove(0);
            batch.into_pieces().into_iter().map(|piece| piece.lines).collect::<Vec<_>>()
        };
        assert_eq!(pieces(r#""priority": 1"#), [vec![1, 2, 3], vec![4, 5]]);
        for field in [
            r#""work_id": "imp-1""#,
            r#""group": "g""#,
            r#""unique": "k""#,
            r#""depends_on": ["imp-1"]"#,
        ] {
            assert_eq!(pieces(field), [[1, 2, 3, 4, 5]]);
        }
    }
}
