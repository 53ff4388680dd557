"""Adds a job if and only if a PostgreSQL transaction commits. `PGHOST`, `PGDATABASE` and so on name the database.

python outbox.py create           creates the tables
python outbox.py sign-up EMAIL    stores a user and a job, in one transaction
python outbox.py relay            moves the stored jobs to the queue
python outbox.py work             runs them
"""

import logging
import sys
import time

import psycopg
from psycopg.types.json import Json

import quorate

app = quorate.App()

TABLES = """
CREATE TABLE IF NOT EXISTS users (email text PRIMARY KEY);
CREATE TABLE IF NOT EXISTS outbox (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    id uuid NOT NULL DEFAULT gen_random_uuid(),
    job json NOT NULL,
    refusal text
)"""
NEXT_ROWS = "SELECT number, id, job FROM outbox WHERE refusal IS NULL ORDER BY number LIMIT 100 FOR UPDATE SKIP LOCKED"
#: The HTTP statuses with which the queue refuses one job, while it may accept the next.
REFUSALS = (400, 403, 404, 409, 413)


@app.task(queue="welcomes")
def welcome(to: str) -> str:
    """Greet a new user."""
    return f"welcome, {to}"


def sign_up(database: psycopg.Connection, email: str) -> None:
    """Store a user and the job that greets them: both, or neither."""
    with database.transaction():
        database.execute("INSERT INTO outbox (job) VALUES (%s)", [Json(welcome.job(email))])
        database.execute("INSERT INTO users VALUES (%s)", [email])


def relay(database: psycopg.Connection, queue: quorate.Client) -> int:
    """Move up to 100 jobs to the queue. Returns how many rows it handled; 0 if the relay should wait."""
    with database.transaction():
        rows = database.execute(NEXT_ROWS).fetchall()
        for number, uuid, job in rows:
            try:
                # If the relay dies before its commit, the next one sends the same id, which adds nothing.
                queue.add(**job | {"id": str(uuid)})
            except (quorate.QuorateError, TypeError, ValueError) as error:
                logging.warning("job %s isn't added: %s", uuid, error)
                if isinstance(error, quorate.QuorateError) and getattr(error, "status", None) not in REFUSALS:
                    return 0  # The queue is down or full. This commits the rows before, and leaves the others for later.
                database.execute("UPDATE outbox SET refusal = %s WHERE number = %s", [repr(error), number])
            else:
                database.execute("DELETE FROM outbox WHERE number = %s", [number])
    return len(rows)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["create"]:
            psycopg.connect(autocommit=True).execute(TABLES)
        case ["sign-up", email]:
            sign_up(psycopg.connect(autocommit=True), email)
        case ["relay"]:
            connection = psycopg.connect(autocommit=True)
            while True:
                if not relay(connection, app.client):
                    time.sleep(0.5)
        case ["work"]:
            app.run()
        case _:
            sys.exit(__doc__)
