// Generated from docs/openapi.json by `npm run build`. Don't edit.

export type AddRequest = {
  backoff?: Backoff;
  cost?: number;
  delay_ms?: DurationMs;
  depends_min?: number;
  depends_on?: Array<JobId>;
  expires_in_ms?: DurationMs;
  group?: GroupName;
  lease_ms?: DurationMs;
  max_attempts?: number;
  needs?: Record<string, Need>;
  on_dependency_failure?: OnDependencyFailure;
  on_duplicate?: OnDuplicate;
  payload?: unknown;
  priority?: number;
  private?: boolean;
  queue?: QueueName;
  run_at_ms?: number;
  run_max_ms?: DurationMs;
  share?: ShareName;
  tags?: Record<string, string>;
  unique?: string;
  work_id?: JobId;
  work_type?: WorkType;
};

export type AddResponse = {
  duplicate: boolean;
  hint?: string;
  priority: number;
  queue: QueueName;
  rev: Rev;
  state: JobState;
  status: Done;
  work_id: JobId;
  work_type: WorkType;
};

export type AddedItem = {
  duplicate: boolean;
  hint?: string;
  work_id: JobId;
};

export type ApiError = {
  applied: Applied;
  code: Code;
  details: Record<string, unknown>;
  error: string;
  retryable: boolean;
};

export type Applied = "no" | "unknown";

export type ArchiveStatus = {
  available: boolean;
  bytes: number;
  detail: string;
  dropped: number;
  jobs: number;
  unreadable: number;
  written: number;
};

export type Attempt = {
  attempt: number;
  claimed_at_ms: number;
  end?: AttemptEnd;
  ended_at_ms?: number;
  error?: string;
  node_id: WorkerId;
  reason?: string;
  slept?: boolean;
  token: Token;
  waited_for?: StepName;
};

export type AttemptEnd = "completed" | "failed" | "released" | "expired" | "worker_down" | "cancelled";

export type AuditResponse = {
  calls: Array<AuditedCall>;
  count: number;
  next: number | null;
  rev: Rev;
};

export type AuditedCall = {
  at_ms: number;
  caller: string | null;
  code?: string;
  details?: Record<string, unknown>;
  forwarded_for?: string;
  from: string;
  left_out?: number;
  method: string;
  node_id: string;
  number: number;
  path: string;
  rev?: Rev;
  status: number | null;
};

export type Backoff = {
  factor?: number;
  initial_ms?: DurationMs;
  jitter?: number;
  max_ms?: DurationMs;
};

export type BulkDeed = "retry" | "cancel" | "discard" | "change";

export type BulkDone = "retried" | "cancelled" | "discarded" | "changed";

export type BulkRequest = {
  after?: string;
  by?: string;
  change?: JobChanges;
  do: BulkDeed;
  dry_run?: boolean;
  ignore_dependencies?: boolean;
  limit?: number;
  request_id?: RequestId;
  summary?: boolean;
  where: JobFilter;
};

export type BulkResponse = {
  count: number;
  dry_run?: boolean;
  duplicate?: boolean;
  next: string | null;
  rev: Rev;
  skipped?: number;
  status: BulkDone;
  stopped?: string;
  summary?: BulkSummary;
  unsearched?: Array<string>;
  work_ids?: Array<JobId>;
};

export type BulkSummary = {
  children: number;
  counted_at_ms: number;
  dependent_ids: Array<JobId>;
  dependents: number;
};

export type CancelRequest = {
  work_id: JobId;
};

export type ChangeRequest = {
  back?: boolean;
  by?: string;
  delay_ms?: DurationMs;
  payload?: unknown;
  priority?: number;
  queue?: QueueName;
  request_id?: RequestId;
  run_at_ms?: number;
  tags?: Record<string, string | null>;
  work_id: JobId;
};

export type ChangeResponse = {
  duplicate?: boolean;
  rev: Rev;
  status: BulkDone;
  work_id: JobId;
};

export type ChildCounts = {
  added: number;
  cancelled: number;
  completed: number;
  expired: number;
  failed: number;
  total: number;
  unfinished: number;
};

export type ChildRow = {
  error: string | null;
  index: number;
  omitted: boolean;
  omitted_reason?: string;
  result: unknown;
  state: ChildState;
  work_id: (JobId | null);
};

export type ChildState = "unfinished" | "completed" | "failed" | "cancelled" | "expired";

export type ChildrenResponse = {
  counts: ChildCounts;
  digest?: string;
  items: Array<ChildRow>;
  name: StepName;
  next: number | null;
  rev: Rev;
  work_id: JobId;
};

export type ChildrenSummary = {
  added: number;
  cancelled: number;
  completed: number;
  expired: number;
  failed: number;
  name: StepName;
  total: number;
  unfinished: number;
};

export type Code = "invalid_json" | "invalid_argument" | "unauthorized" | "forbidden" | "not_found" | "method_not_allowed" | "stale_token" | "stale_session" | "wrong_state" | "id_conflict" | "dependency_cycle" | "payload_too_large" | "queue_full" | "rate_limited" | "too_many_waiters" | "no_leader" | "not_ready" | "shutting_down" | "disk_full" | "memory_full" | "outcome_unknown";

export type CountBy = "state";

export type CountResponse = {
  count: number;
  rev: Rev;
  states?: {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  pending?: number;
  running?: number;
  scheduled?: number;
};
};

export type CountingGap = {
  from_ms: number;
  to_ms: number;
};

export type DiscardRequest = {
  limit?: number;
  queue?: QueueName;
  request_id?: RequestId;
  work_id?: JobId;
};

export type DiscardResponse = {
  count: number;
  duplicate?: boolean;
  more?: boolean;
  rev: Rev;
  status: string;
  unsearched?: Array<string>;
};

export type Done = "added" | "claimed" | "no_work_available" | "started" | "completed" | "retrying" | "failed" | "released" | "cancelled" | "retried" | "created" | "updated" | "paused" | "resumed" | "purged" | "deleted" | "draining";

export type DurationMs = (number | string);

export type ElectionStatus = {
  changes: Array<LeaderChange>;
  is_leader: boolean;
  last_change: (LeaderChange | null);
  leader_id: string | null;
  node_id: string;
  role: string;
  term: number;
};

export type ErrorGroup = {
  count: number;
  error: string;
  example: string;
  first_at_ms: number;
  id: ErrorGroupId;
  label?: string;
  last_at_ms: number;
  queues: Record<string, number>;
  work_id: JobId;
  work_types: Record<string, number>;
};

export type ErrorGroupId = string;

export type ErrorsResponse = {
  count: number;
  errors: Array<ErrorGroup>;
  rev: Rev;
};

export type Event = {
  after?: string;
  at_ms: number;
  attempt?: number;
  call?: AuditedCall;
  cause?: string;
  end?: AttemptEnd;
  gap_ms?: number;
  id: string;
  incarnation?: number;
  kind?: MemberKind;
  leader_id?: string;
  missed?: number;
  node_id?: string;
  queue?: QueueName;
  reason?: string;
  rev?: Rev;
  state?: JobState;
  term?: number;
  token?: Token;
  type: EventType;
  work_id?: JobId;
  work_type?: WorkType;
};

export type EventType = "leader_elected" | "host_online" | "host_suspect" | "host_offline" | "job_added" | "job_scheduled" | "job_pending" | "job_claimed" | "job_started" | "job_completed" | "job_retrying" | "job_released" | "job_lease_expired" | "job_worker_down" | "job_failed" | "job_cancelled" | "job_expired" | "job_retried" | "audit" | "gap";

export type FailedStep = {
  attempt: number;
  final: boolean;
  message: string;
  name: StepName;
  reruns: boolean;
  retry_in_ms?: number;
  saved_at_ms: number;
  type: string;
};

export type Follower = {
  acknowledged_ms_ago: number | null;
  fitness?: ServerFitness;
  is_voter: boolean;
  match_index: number;
  node_id: string;
};

export type Freshness = "linearizable" | "stale";

export type GetResponse = {
  added_at_ms?: number;
  archived?: boolean;
  attempt?: number;
  attempts: Array<Attempt>;
  attempts_lost?: number;
  changes?: Array<JobEdit>;
  children?: ChildrenSummary;
  cursor?: string;
  dead_letter_of?: QueueName;
  dependencies?: Array<RelatedJob>;
  dependents?: Array<RelatedJob>;
  depends_min?: number;
  depends_on?: Array<JobId>;
  ended_at_ms?: number;
  error?: string;
  error_group?: ErrorGroupId;
  group?: GroupName;
  lease_expires_in_ms?: number;
  lease_ms?: number;
  max_attempts?: number;
  needs?: Record<string, Need>;
  node_id?: WorkerId;
  payload?: unknown;
  payload_preview?: string;
  priority?: number;
  progress?: unknown;
  queue?: QueueName;
  ready_in_ms?: number;
  result?: unknown;
  result_omitted?: string;
  rev: Rev;
  run_at_ms?: number;
  run_max_ms?: number;
  saved?: SavedSummary;
  share?: ShareName;
  state: JobState;
  tags: Record<string, string>;
  token?: Token;
  tombstone?: boolean;
  waiting_for?: StepName;
  work_id: JobId;
  work_type?: WorkType;
};

export type GroupName = string;

export type Has = (number | string | Array<string>);

export type Job = {
  added_at_ms?: number;
  archived?: boolean;
  attempt?: number;
  attempts: Array<Attempt>;
  attempts_lost?: number;
  changes?: Array<JobEdit>;
  dead_letter_of?: QueueName;
  depends_min?: number;
  depends_on?: Array<JobId>;
  ended_at_ms?: number;
  error?: string;
  error_group?: ErrorGroupId;
  group?: GroupName;
  lease_expires_in_ms?: number;
  lease_ms?: number;
  max_attempts?: number;
  needs?: Record<string, Need>;
  node_id?: WorkerId;
  payload?: unknown;
  payload_preview?: string;
  priority?: number;
  progress?: unknown;
  queue?: QueueName;
  ready_in_ms?: number;
  result?: unknown;
  result_omitted?: string;
  run_at_ms?: number;
  run_max_ms?: number;
  share?: ShareName;
  state: JobState;
  tags: Record<string, string>;
  token?: Token;
  tombstone?: boolean;
  waiting_for?: StepName;
  work_id: JobId;
  work_type?: WorkType;
};

export type JobChanges = {
  back?: boolean;
  delay_ms?: DurationMs;
  payload?: unknown;
  priority?: number;
  queue?: QueueName;
  run_at_ms?: number;
  tags?: Record<string, string | null>;
};

export type JobEdit = {
  at_ms: number;
  by?: string;
  fields: Array<string>;
  priority?: number;
  queue?: QueueName;
};

export type JobFilter = {
  added_before_ms?: number;
  added_since_ms?: number;
  archived?: boolean;
  ended_before_ms?: number;
  ended_since_ms?: number;
  error?: string;
  error_group?: ErrorGroupId;
  node_id?: WorkerId;
  paused?: boolean;
  queue?: QueueName;
  retrying?: boolean;
  share?: ShareName;
  state?: Array<JobState>;
  stopped?: boolean;
  tags?: Record<string, string>;
  text?: string;
  unchanged_since_ms?: number;
  waiting_for?: StepName;
  work_ids?: Array<JobId>;
  work_type?: WorkType;
};

export type JobId = string;

export type JobState = "scheduled" | "blocked" | "pending" | "claimed" | "running" | "completed" | "failed" | "cancelled" | "expired";

export type LeaderChange = {
  at_ms: number;
  cause: string;
  gap_ms: number;
  leader_id: string;
  term: number;
};

export type LeaseOf = "leader";

export type LeaseStatus = {
  commit_index: number;
  followers: Array<Follower>;
  is_leader: boolean;
  leader_id: string | null;
  node_id: string;
  quorum_acknowledged_ms_ago: number | null;
  reads: Reads;
  term: number;
};

export type LimitedShare = {
  max_leased?: number;
  paused_for_ms?: number;
  rate_resets_in_ms?: number;
  share: ShareName;
};

export type ListOrder = "oldest" | "newest";

export type ListResponse = {
  items: Array<Job>;
  next: string | null;
  rev: Rev;
};

export type LogAttempt = {
  attempt: number;
  bytes: number;
  claimed_at_ms: number;
  end?: AttemptEnd;
  live: boolean;
  node_id: WorkerId;
  token: Token;
};

export type LogGap = {
  bytes: number;
  offset: number;
  token: Token;
};

export type LogPiece = {
  offset: number;
  text: string;
  token: Token;
};

export type LogPosition = {
  offset: number;
  token: Token;
};

export type LogVersion = {
  in_force: number;
  known: number;
  waits_for?: string;
};

export type LogsResponse = {
  attempts: Array<LogAttempt>;
  gaps: Array<LogGap>;
  next?: LogPosition;
  pieces: Array<LogPiece>;
  rev: Rev;
  state?: JobState;
  unreachable: Array<string>;
  work_id: JobId;
};

export type MemberKind = "voter" | "learner" | "worker" | "fresh";

export type MemberState = "alive" | "suspect" | "down";

export type MissedTimes = "none" | "last" | "all";

export type Need = (number | string);

export type NodeStatus = {
  alive_peers: number;
  applied_index: number;
  archive: ArchiveStatus;
  commit_index: number;
  headline: string;
  leader_id: string | null;
  learners: Array<string>;
  log_version: LogVersion;
  node_id: string;
  open_to?: string;
  rev: Rev;
  role: string;
  scopes: Array<Scope>;
  state_hash: string;
  summary: string;
  swim?: Swim;
  term: number;
  token_queues?: Array<QueuePattern>;
  troubles: Array<Trouble>;
  uptime_ms: number;
  version: string;
  voters: Array<string>;
  work: WorkStatus;
};

export type OnDependencyFailure = "fail" | "run";

export type OnDuplicate = "skip" | "follow" | "replace";

export type OperationRequest = {
  request_id?: RequestId;
};

export type Overlapping = "add" | "skip";

export type PeerMember = {
  free_bytes?: number;
  gossip_addr: string;
  http_addr?: string;
  incarnation: number;
  kind: (MemberKind | null);
  labels?: Record<string, string>;
  node_id: string;
  peer_addr?: string;
  rtt_us: number | null;
  self?: boolean;
  session?: number;
  since_at_ms: number;
  since_ms_ago: number;
  state: MemberState;
  version?: string;
};

export type PeersResponse = {
  cluster?: string;
  count: number;
  gossip: boolean;
  node_id: string;
  peers: Array<PeerMember>;
  profile?: string;
};

export type Percentiles = {
  p50: number;
  p95: number;
};

export type Queue = {
  by_status: {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  pending?: number;
  running?: number;
  scheduled?: number;
};
  bytes: number;
  dead_letters_after?: number;
  dead_letters_to?: QueueName;
  default_lease_ms: number | null;
  demand?: number;
  jobs: number;
  leased: number;
  max_age_ms?: number;
  max_attempts: number | null;
  max_bytes: number | null;
  max_jobs: number | null;
  max_leased: number | null;
  oldest_pending_ms: number | null;
  paused: boolean;
  paused_until_ms?: number;
  private?: boolean;
  queue: QueueName;
  rate?: number;
  rate_per_second: number | null;
  rate_period_ms?: number;
  reserve_after_ms?: number;
  share_max_leased?: number;
  share_rate?: number;
  share_rate_period_ms?: number;
};

export type QueueName = string;

export type QueueOperated = {
  count?: number;
  duplicate?: boolean;
  queue: QueueName;
  rev: Rev;
  share?: ShareName;
  status: Done;
};

export type QueuePattern = string;

export type QueueResponse = {
  by_status: {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  pending?: number;
  running?: number;
  scheduled?: number;
};
  bytes: number;
  dead_letters_after?: number;
  dead_letters_to?: QueueName;
  default_lease_ms: number | null;
  demand?: number;
  jobs: number;
  leased: number;
  max_age_ms?: number;
  max_attempts: number | null;
  max_bytes: number | null;
  max_jobs: number | null;
  max_leased: number | null;
  oldest_pending_ms: number | null;
  paused: boolean;
  paused_until_ms?: number;
  private?: boolean;
  queue: QueueName;
  rate?: number;
  rate_per_second: number | null;
  rate_period_ms?: number;
  reserve_after_ms?: number;
  rev: Rev;
  share_max_leased?: number;
  share_rate?: number;
  share_rate_period_ms?: number;
};

export type QueueStatus = {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  oldest_pending_ms: number | null;
  paused: boolean;
  pending?: number;
  running?: number;
  scheduled?: number;
};

export type QueuesResponse = {
  count: number;
  next: (QueueName | null);
  queues: Array<Queue>;
  rev: Rev;
};

export type Rates = {
  added: Array<number>;
  completed: Array<number>;
  failed: Array<number>;
  retried: Array<number>;
  run_ms: (Percentiles | null);
  wait_ms: (Percentiles | null);
};

export type RatesResponse = {
  from_ms: number;
  gaps: Array<CountingGap>;
  queues: Record<string, Rates>;
  rev: Rev;
  since_ms: number;
  step_ms: number;
  total: Rates;
};

export type Reads = "read_index";

export type Reason = {
  code: WhyCode;
  subcode?: string;
  text: string;
};

export type RelatedJob = {
  ended_at_ms?: number;
  state: JobState;
  work_id: JobId;
};

export type RequestId = string;

export type RetryRequest = {
  dry_run?: boolean;
  force?: boolean;
  fresh?: boolean;
  from?: StepName;
  ignore_dependencies?: boolean;
  limit?: number;
  only?: Array<StepName>;
  queue?: QueueName;
  request_id?: RequestId;
  state?: JobState;
  work_id?: JobId;
};

export type RetryResponse = {
  count: number;
  dry_run: boolean;
  duplicate?: boolean;
  more?: boolean;
  rev: Rev;
  skipped?: number;
  status: Done;
  work_ids: Array<JobId>;
};

export type Rev = number;

export type SavedError = {
  attempt: number;
  final: boolean;
  message: string;
  retry_in_ms?: number;
  type: string;
};

export type SavedResponse = {
  backlog_interval_ms?: number;
  checkpoint: unknown;
  errors?: Record<string, SavedError>;
  number: number;
  optional?: Array<Array<string>>;
  order?: Array<Array<string>>;
  postpone_ms?: number;
  read_only?: boolean;
  restarts?: number;
  rev: Rev;
  started?: Array<StepName>;
  step_attempts?: number;
  steps: Record<string, unknown>;
  waits: Record<string, SavedWait>;
  work_id: JobId;
};

export type SavedSummary = {
  checkpoint: unknown;
  checkpoint_at_ms: number | null;
  dropped_messages?: number;
  failed_steps?: Array<FailedStep>;
  number: number;
  restarts?: number;
  started_steps?: Array<StepName>;
  steps: Array<StepSummary>;
  stopped?: StopSummary;
  unread_messages?: Array<UnreadMessage>;
  waiting_for: (StepName | null);
  waits: Array<WaitSummary>;
};

export type SavedWait = {
  children?: ChildCounts;
  read: boolean;
  status: WaitStatus;
  value: unknown;
};

export type Schedule = {
  added: number;
  cron?: string;
  every_ms?: number;
  job: unknown;
  last?: RelatedJob;
  last_work_id: (JobId | null);
  missed: MissedTimes;
  missed_max?: number;
  overlap: Overlapping;
  paused: boolean;
  schedule: ScheduleName;
  skipped: number;
  time_zone?: string;
  times_ms: Array<number>;
};

export type ScheduleName = string;

export type ScheduleOperated = {
  duplicate?: boolean;
  rev: Rev;
  schedule: ScheduleName;
  status: Done;
  work_id?: JobId;
};

export type ScheduleResponse = {
  duplicate?: boolean;
  hint?: string;
  rev: Rev;
  schedule: Schedule;
  status?: Done;
};

export type SchedulesResponse = {
  count: number;
  next: (ScheduleName | null);
  rev: Rev;
  schedules: Array<Schedule>;
};

export type Scope = "read" | "add" | "claim" | "manage" | "work" | "admin" | "backup" | "metrics";

export type SendRequest = {
  key?: StepName;
  topic: StepName;
  value?: unknown;
  work_id: JobId;
};

export type SendResponse = {
  duplicate: boolean;
  rev: Rev;
  work_id: JobId;
};

export type ServerFitness = {
  obstacle?: string;
  start_error?: string;
};

export type SetQueueRequest = {
  dead_letters_after?: (number | null);
  dead_letters_to?: (QueueName | null);
  default_lease_ms?: (DurationMs | null);
  max_age_ms?: (DurationMs | null);
  max_attempts?: (number | null);
  max_bytes?: (number | null);
  max_jobs?: (number | null);
  max_leased?: (number | null);
  paused?: (boolean | null);
  private?: (boolean | null);
  rate?: (number | null);
  rate_per_second?: (number | null);
  rate_period_ms?: (DurationMs | null);
  request_id?: RequestId;
  reserve_after_ms?: (DurationMs | null);
  share_max_leased?: (number | null);
  share_rate?: (number | null);
  share_rate_period_ms?: (DurationMs | null);
};

export type SetQueueResponse = {
  by_status: {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  pending?: number;
  running?: number;
  scheduled?: number;
};
  bytes: number;
  dead_letters_after?: number;
  dead_letters_to?: QueueName;
  default_lease_ms: number | null;
  demand?: number;
  duplicate?: boolean;
  jobs: number;
  leased: number;
  max_age_ms?: number;
  max_attempts: number | null;
  max_bytes: number | null;
  max_jobs: number | null;
  max_leased: number | null;
  oldest_pending_ms: number | null;
  paused: boolean;
  paused_until_ms?: number;
  private?: boolean;
  queue: QueueName;
  rate?: number;
  rate_per_second: number | null;
  rate_period_ms?: number;
  reserve_after_ms?: number;
  rev: Rev;
  share_max_leased?: number;
  share_rate?: number;
  share_rate_period_ms?: number;
  status: Done;
};

export type SetScheduleRequest = {
  cron?: string;
  every_ms?: DurationMs;
  job?: AddRequest;
  missed?: MissedTimes;
  missed_max?: number;
  overlap?: Overlapping;
  paused?: boolean;
  request_id?: RequestId;
  time_zone?: string;
};

export type SettleResponse = {
  duplicate?: boolean;
  last_attempt?: boolean;
  next?: Record<string, unknown>;
  rev: Rev;
  run_at_ms?: number;
  status: Done;
  then?: Array<AddedItem>;
  work_id: JobId;
};

export type ShareName = string;

export type SharesResponse = {
  count: number;
  next: (ShareName | null);
  rev: Rev;
  shares: Array<LimitedShare>;
};

export type StepName = string;

export type StepSummary = {
  bytes: number;
  name: StepName;
  saved_at_ms: number;
};

export type StopSummary = {
  call: (StepName | null);
  missed: StepName;
  reason: string;
  since_ms: number;
};

export type Swim = {
  down: number;
  members: number;
  suspect: number;
};

export type Token = number;

export type TransferRequest = {
  to: string;
};

export type TransferResponse = {
  duplicate?: boolean;
  leader_id: string;
  status: string;
  term: number;
};

export type Trouble = {
  code: string;
  headline: string;
  mend: string;
  severity: string;
  since_at_ms?: number;
  subject: string;
  text: string;
};

export type UnreadMessage = {
  bytes: number;
  sent_at_ms: number;
  topic: StepName;
};

export type Usage = {
  failed: number;
  jobs: number;
  run_ms: number;
};

export type UsageBy = "queue" | "type" | "share";

export type UsageFormat = "json" | "csv";

export type UsageResponse = {
  by: UsageBy;
  from_ms: number;
  gaps: Array<CountingGap>;
  other: Usage;
  periods: Array<Usage>;
  rev: Rev;
  rows: Array<UsageRow>;
  since_ms: number;
  step: UsageStep;
  step_ms: number;
};

export type UsageRow = {
  failed: number;
  jobs: number;
  name: string;
  run_ms: number;
};

export type UsageStep = "hour" | "day";

export type WaitStatus = "waiting" | "signalled" | "timed_out";

export type WaitSummary = {
  children?: ChildCounts;
  name: StepName;
  sleep: boolean;
  status: WaitStatus;
  topics?: Array<StepName>;
  until_ms: number | null;
};

export type WakeRequest = {
  name: StepName;
  work_id: JobId;
};

export type WakeResponse = {
  duplicate: boolean;
  rev: Rev;
  work_id: JobId;
};

export type WhyCode = "ended" | "leased" | "delayed" | "blocked" | "group" | "paused" | "max_leased" | "rate" | "turn" | "reserved" | "no_fit" | "nobody_asks" | "next" | "empty" | "other";

export type WhyResponse = {
  queue: (QueueName | null);
  reasons: Array<Reason>;
  rev: Rev;
  state: (JobState | null);
  work_id: (JobId | null);
};

export type WorkStatus = {
  by_status: {
  blocked?: number;
  cancelled?: number;
  claimed?: number;
  completed?: number;
  expired?: number;
  failed?: number;
  pending?: number;
  running?: number;
  scheduled?: number;
};
  by_type: Record<string, number>;
  is_leader: boolean;
  leader_id: string | null;
  queue_count?: number;
  queues: Record<string, QueueStatus>;
  rev: Rev;
  total_items: number;
};

export type WorkType = string;

export type Worker = {
  capacity?: Record<string, Has>;
  concurrency?: number;
  down?: boolean;
  draining: boolean;
  held: number;
  labels: Record<string, string>;
  last_seen_at_ms: number;
  last_seen_ms_ago: number;
  node_id: WorkerId;
  queues?: Array<QueueName>;
  session: number | null;
  stopped?: boolean;
  waiting?: boolean;
};

export type WorkerId = string;

export type WorkerOperated = {
  duplicate?: boolean;
  node_id: WorkerId;
  rev: Rev;
  status: Done;
};

export type WorkerResponse = {
  capacity?: Record<string, Has>;
  concurrency?: number;
  down?: boolean;
  draining: boolean;
  held: number;
  labels: Record<string, string>;
  last_seen_at_ms: number;
  last_seen_ms_ago: number;
  node_id: WorkerId;
  queues?: Array<QueueName>;
  rev: Rev;
  session: number | null;
  stopped?: boolean;
  waiting?: boolean;
};

export type WorkersResponse = {
  count: number;
  next: (WorkerId | null);
  rev: Rev;
  workers: Array<Worker>;
};

export interface Calls {
  "GET /audit": {
    parameters: {
      since_ms?: number;
      limit?: number;
      after?: number;
      consistency?: Freshness;
    };
    body: undefined;
    answer: AuditResponse;
  };
  "GET /election/status": {
    parameters: {
    };
    body: undefined;
    answer: ElectionStatus;
  };
  "POST /election/transfer": {
    parameters: {
    };
    body: TransferRequest;
    answer: TransferResponse;
  };
  "GET /events": {
    parameters: {
      types?: Array<string>;
      queue?: Array<QueueName>;
      after?: string;
    };
    body: undefined;
    answer: unknown;
  };
  "GET /lease/status": {
    parameters: {
      of?: LeaseOf;
      fitness?: boolean;
    };
    body: undefined;
    answer: LeaseStatus;
  };
  "GET /metrics": {
    parameters: {
    };
    body: undefined;
    answer: unknown;
  };
  "GET /openapi.json": {
    parameters: {
    };
    body: undefined;
    answer: unknown;
  };
  "GET /peers": {
    parameters: {
    };
    body: undefined;
    answer: PeersResponse;
  };
  "GET /queues": {
    parameters: {
      limit?: number;
      after?: QueueName;
      consistency?: Freshness;
    };
    body: undefined;
    answer: QueuesResponse;
  };
  "GET /queues/{name}": {
    parameters: {
      name: QueueName;
      consistency?: Freshness;
    };
    body: undefined;
    answer: QueueResponse;
  };
  "PUT /queues/{name}": {
    parameters: {
      name: QueueName;
    };
    body: SetQueueRequest;
    answer: SetQueueResponse;
  };
  "POST /queues/{name}/pause": {
    parameters: {
      name: QueueName;
    };
    body: OperationRequest & {
  for_ms?: DurationMs;
  request_id?: RequestId;
  share?: ShareName;
};
    answer: QueueOperated;
  };
  "POST /queues/{name}/purge": {
    parameters: {
      name: QueueName;
    };
    body: OperationRequest;
    answer: QueueOperated;
  };
  "POST /queues/{name}/resume": {
    parameters: {
      name: QueueName;
    };
    body: OperationRequest & {
  request_id?: RequestId;
  share?: ShareName;
};
    answer: QueueOperated;
  };
  "GET /queues/{name}/shares": {
    parameters: {
      name: QueueName;
      limit?: number;
      after?: ShareName;
      consistency?: Freshness;
    };
    body: undefined;
    answer: SharesResponse;
  };
  "GET /queues/{name}/why": {
    parameters: {
      name: QueueName;
      consistency?: Freshness;
    };
    body: undefined;
    answer: WhyResponse;
  };
  "GET /rates": {
    parameters: {
      steps?: number;
      step_ms?: number;
      queue?: Array<QueueName>;
    };
    body: undefined;
    answer: RatesResponse;
  };
  "GET /schedules": {
    parameters: {
      limit?: number;
      after?: ScheduleName;
      consistency?: Freshness;
      times?: number;
    };
    body: undefined;
    answer: SchedulesResponse;
  };
  "DELETE /schedules/{name}": {
    parameters: {
      name: ScheduleName;
    };
    body: OperationRequest;
    answer: ScheduleOperated;
  };
  "GET /schedules/{name}": {
    parameters: {
      name: ScheduleName;
      times?: number;
      consistency?: Freshness;
    };
    body: undefined;
    answer: ScheduleResponse;
  };
  "PUT /schedules/{name}": {
    parameters: {
      name: ScheduleName;
    };
    body: SetScheduleRequest;
    answer: ScheduleResponse;
  };
  "POST /schedules/{name}/pause": {
    parameters: {
      name: ScheduleName;
    };
    body: OperationRequest;
    answer: ScheduleOperated;
  };
  "POST /schedules/{name}/resume": {
    parameters: {
      name: ScheduleName;
    };
    body: OperationRequest;
    answer: ScheduleOperated;
  };
  "POST /schedules/{name}/run": {
    parameters: {
      name: ScheduleName;
    };
    body: OperationRequest;
    answer: ScheduleOperated;
  };
  "GET /status": {
    parameters: {
      queues?: number;
    };
    body: undefined;
    answer: NodeStatus;
  };
  "GET /usage": {
    parameters: {
      by?: UsageBy;
      step?: UsageStep;
      steps?: number;
      until_ms?: number;
      name?: string;
      format?: UsageFormat;
      consistency?: Freshness;
    };
    body: undefined;
    answer: UsageResponse;
  };
  "POST /work/add": {
    parameters: {
    };
    body: AddRequest;
    answer: AddResponse;
  };
  "POST /work/bulk": {
    parameters: {
    };
    body: BulkRequest;
    answer: BulkResponse;
  };
  "POST /work/cancel": {
    parameters: {
    };
    body: CancelRequest;
    answer: SettleResponse;
  };
  "POST /work/change": {
    parameters: {
    };
    body: ChangeRequest;
    answer: ChangeResponse;
  };
  "GET /work/children/{work_id}": {
    parameters: {
      work_id: JobId;
      name?: StepName;
      state?: Array<ChildState>;
      after?: number;
      limit?: number;
      token?: Token;
    };
    body: undefined;
    answer: ChildrenResponse;
  };
  "GET /work/count": {
    parameters: {
      queue?: QueueName;
      state?: Array<JobState>;
      work_type?: WorkType;
      tag?: Array<string>;
      share?: ShareName;
      paused?: boolean;
      waiting_for?: StepName;
      stopped?: boolean;
      node_id?: WorkerId;
      error?: string;
      error_group?: ErrorGroupId;
      text?: string;
      added_before_ms?: number;
      added_since_ms?: number;
      ended_since_ms?: number;
      ended_before_ms?: number;
      unchanged_since_ms?: number;
      limit?: number;
      consistency?: Freshness;
      by?: CountBy;
      retrying?: boolean;
      archived?: boolean;
    };
    body: undefined;
    answer: CountResponse;
  };
  "POST /work/discard": {
    parameters: {
    };
    body: DiscardRequest;
    answer: DiscardResponse;
  };
  "GET /work/errors": {
    parameters: {
      queue?: QueueName;
      state?: Array<JobState>;
      work_type?: WorkType;
      tag?: Array<string>;
      share?: ShareName;
      paused?: boolean;
      waiting_for?: StepName;
      stopped?: boolean;
      node_id?: WorkerId;
      error?: string;
      error_group?: ErrorGroupId;
      text?: string;
      added_before_ms?: number;
      added_since_ms?: number;
      ended_since_ms?: number;
      ended_before_ms?: number;
      unchanged_since_ms?: number;
      limit?: number;
      consistency?: Freshness;
    };
    body: undefined;
    answer: ErrorsResponse;
  };
  "GET /work/get/{work_id}": {
    parameters: {
      work_id: JobId;
      wait_ms?: DurationMs;
      consistency?: Freshness;
      related?: boolean;
      after?: string;
      omit_payload?: boolean;
    };
    body: undefined;
    answer: GetResponse;
  };
  "GET /work/list": {
    parameters: {
      queue?: QueueName;
      state?: Array<JobState>;
      work_type?: WorkType;
      tag?: Array<string>;
      share?: ShareName;
      paused?: boolean;
      waiting_for?: StepName;
      stopped?: boolean;
      node_id?: WorkerId;
      error?: string;
      error_group?: ErrorGroupId;
      text?: string;
      added_before_ms?: number;
      added_since_ms?: number;
      ended_since_ms?: number;
      ended_before_ms?: number;
      unchanged_since_ms?: number;
      limit?: number;
      after?: string;
      consistency?: Freshness;
      order?: ListOrder;
      brief?: boolean;
      preview?: boolean;
      retrying?: boolean;
      archived?: boolean;
    };
    body: undefined;
    answer: ListResponse;
  };
  "GET /work/logs/{work_id}": {
    parameters: {
      work_id: JobId;
      token?: Token;
      offset?: number;
      tail_bytes?: number;
    };
    body: undefined;
    answer: LogsResponse;
  };
  "POST /work/retry": {
    parameters: {
    };
    body: RetryRequest;
    answer: RetryResponse;
  };
  "GET /work/saved/{work_id}": {
    parameters: {
      work_id: JobId;
      token?: Token;
      name?: StepName;
      workflow?: boolean;
      messages?: boolean;
    };
    body: undefined;
    answer: SavedResponse;
  };
  "POST /work/send": {
    parameters: {
    };
    body: SendRequest;
    answer: SendResponse;
  };
  "POST /work/wake": {
    parameters: {
    };
    body: WakeRequest;
    answer: WakeResponse;
  };
  "GET /work/why/{work_id}": {
    parameters: {
      work_id: JobId;
      consistency?: Freshness;
    };
    body: undefined;
    answer: WhyResponse;
  };
  "GET /workers": {
    parameters: {
      limit?: number;
      after?: WorkerId;
      consistency?: Freshness;
    };
    body: undefined;
    answer: WorkersResponse;
  };
  "GET /workers/{node_id}": {
    parameters: {
      node_id: WorkerId;
      consistency?: Freshness;
    };
    body: undefined;
    answer: WorkerResponse;
  };
  "POST /workers/{node_id}/drain": {
    parameters: {
      node_id: WorkerId;
    };
    body: OperationRequest;
    answer: WorkerOperated;
  };
  "POST /workers/{node_id}/resume": {
    parameters: {
      node_id: WorkerId;
    };
    body: OperationRequest;
    answer: WorkerOperated;
  };
}

/** Each of these scopes allows the call. */
export const SCOPES: Record<keyof Calls, Scope[]> = {
  "GET /audit": ["admin"],
  "GET /election/status": ["read"],
  "POST /election/transfer": ["admin"],
  "GET /events": ["read"],
  "GET /lease/status": ["read"],
  "GET /metrics": ["metrics","read"],
  "GET /openapi.json": ["read"],
  "GET /peers": ["read","claim"],
  "GET /queues": ["read"],
  "GET /queues/{name}": ["read"],
  "PUT /queues/{name}": ["admin","manage"],
  "POST /queues/{name}/pause": ["admin","manage"],
  "POST /queues/{name}/purge": ["admin","manage"],
  "POST /queues/{name}/resume": ["admin","manage"],
  "GET /queues/{name}/shares": ["read"],
  "GET /queues/{name}/why": ["read"],
  "GET /rates": ["read"],
  "GET /schedules": ["read"],
  "DELETE /schedules/{name}": ["admin","manage"],
  "GET /schedules/{name}": ["read"],
  "PUT /schedules/{name}": ["work","add","manage"],
  "POST /schedules/{name}/pause": ["admin","manage"],
  "POST /schedules/{name}/resume": ["admin","manage"],
  "POST /schedules/{name}/run": ["admin","manage"],
  "GET /status": ["read"],
  "GET /usage": ["read"],
  "POST /work/add": ["work","add"],
  "POST /work/bulk": ["admin","manage"],
  "POST /work/cancel": ["work","manage"],
  "POST /work/change": ["work","manage"],
  "GET /work/children/{work_id}": ["read","claim"],
  "GET /work/count": ["read"],
  "POST /work/discard": ["work","manage"],
  "GET /work/errors": ["read"],
  "GET /work/get/{work_id}": ["read"],
  "GET /work/list": ["read"],
  "GET /work/logs/{work_id}": ["read"],
  "POST /work/retry": ["work","manage"],
  "GET /work/saved/{work_id}": ["read","claim"],
  "POST /work/send": ["work","manage"],
  "POST /work/wake": ["work","manage"],
  "GET /work/why/{work_id}": ["read"],
  "GET /workers": ["read"],
  "GET /workers/{node_id}": ["read"],
  "POST /workers/{node_id}/drain": ["admin","manage"],
  "POST /workers/{node_id}/resume": ["admin","manage"],
};

/** A token for some queues can't make these calls. */
export const CLUSTER_CALLS: Array<keyof Calls> = [
  "GET /audit",
  "GET /election/status",
  "POST /election/transfer",
  "GET /lease/status",
  "GET /metrics",
  "GET /peers",
  "GET /usage",
  "GET /workers",
  "GET /workers/{node_id}",
  "POST /workers/{node_id}/drain",
  "POST /workers/{node_id}/resume",
];
