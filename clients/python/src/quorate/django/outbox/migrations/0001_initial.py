"""Creates the table of `queue outbox schema`."""

from typing import Any

from django.db import migrations

SCHEMA = """\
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
"""


class RunOnPostgreSQL(migrations.RunSQL):
    """Skips other databases, such as SQLite in tests."""

    def database_forwards(self, app_label: str, schema_editor: Any, *states: Any) -> None:
        """Run the statements."""
        if schema_editor.connection.vendor == "postgresql":
            super().database_forwards(app_label, schema_editor, *states)


class Migration(migrations.Migration):
    """Reversing it keeps the table, which may still have jobs."""

    operations = (RunOnPostgreSQL([f"{it};" for it in SCHEMA.split(";\n") if it], migrations.RunSQL.noop),)
