CREATE TABLE IF NOT EXISTS quorate_outbox (
  seq        bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  id         text NOT NULL DEFAULT gen_random_uuid()::text,
  job        json NOT NULL CHECK (json_typeof(job) = 'object'),
  created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  waits_for  text NOT NULL DEFAULT '',
  error      text
);
CREATE INDEX IF NOT EXISTS quorate_outbox_next ON quorate_outbox (waits_for, seq) WHERE error IS NULL;
CREATE INDEX IF NOT EXISTS quorate_outbox_id ON quorate_outbox (id);
