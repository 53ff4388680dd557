"""`queue outbox relay` and `status`, against real servers."""

import json
import re
import signal
import sys
from pathlib import Path

import pytest
from outbox_fixtures import *  # noqa: F403
from outbox_fixtures import column, drained, insert, outbox
from servers import ScriptedHandler, ScriptedServer, until

from pytest_quorate import free_ports


def jobs(queue, numbers, **options):
    return [{"queue": queue, "payload": it} | options for it in numbers]


def payloads(client, queue):
    """Return a queue's payloads in the order of their adds."""
    return [client.get(it.id).payload for it in client.list(queue=queue)]


def relay_waits_for(database, event):
    return database.execute("SELECT pid FROM pg_stat_activity WHERE usename = 'relay' AND wait_event = %s", [event]).fetchone()


def pause_deletes(database):
    """Make a relay wait after its add, until this connection unlocks."""
    database.execute("""
        CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN OLD; END';
        CREATE TRIGGER pause BEFORE DELETE ON quorate_outbox FOR EACH ROW EXECUTE FUNCTION pause();
        SELECT pg_advisory_lock(1)""")


def test_ids_and_payload_bytes_are_kept(database, server, client, start):
    payload = '{"b": 1.10,  "a": "\\u0000é", "b": 123456789012345678901234567890}'
    ids = insert(database, f'{{"work_id": null, "payload": {payload}}}', {"work_id": "own", "to": "ann"})
    relay = start(QUEUE_ACCESS_TOKEN=server.new_token("adder", "add"))
    drained(database)
    assert payload in server.operate("get", ids[0], "-o", "json")
    assert (client.get("own").payload, client.get(ids[1])) == ({"to": "ann"}, None)
    relay.terminate()
    assert relay.wait(20) == 0


def test_late_commit_is_relayed_and_rollback_is_not(postgres, database, client, start):
    start()
    with postgres.connect(autocommit=False) as late, postgres.connect(autocommit=False) as undone:
        insert(late, *jobs("late", [1]))
        insert(undone, *jobs("late", [2]))
        insert(database, *jobs("late", [3]))
        drained(database)
        insert(late, *jobs("late", [4]))
        undone.rollback()
    drained(database)
    assert payloads(client, "late") == [3, 1, 4]


def test_two_relays_keep_the_order_through_pgbouncer(postgres, database, client, start):
    with postgres.pgbouncer() as url:
        assert outbox("status", "--database", url, PGPASSWORD="wrong").returncode == 6
        relays = [start(QUEUE_OUTBOX_DATABASE=url) for _ in range(2)]
        until(lambda: all("relaying" in it.log() for it in relays))
        ids = [it for _ in range(10) for it in insert(database, *jobs("pooled", range(250), group="pooled"))]
        drained(database)
        assert outbox("status", "--check", "--database", url).returncode == 0
        assert not any("WARN" in it.log() for it in relays)
    assert [it.id for it in client.list(queue="pooled")] == ids


def test_full_queue_is_held_in_order_while_others_continue(database, server, client, start):
    server.operate("set-queue", "full", "--max-bytes", "100")
    values = ["a" * 60, "b" * 60, *range(250)]
    ids = insert(database, *jobs("full", values), *jobs("beside", [1]))[:-1]
    relay = start()
    until(lambda: payloads(client, "beside"))
    ids += insert(database, *jobs("full", [0]))
    until(lambda: column(database, "waits_for") == ["full"] * 252)
    assert payloads(client, "full") == values[:1]
    assert json.loads(outbox("status", "-o", "json").stdout)["held"] == [{"queue": "full", "rows": 252, "seq": 2}]
    assert "queue_full" in relay.log()
    server.operate("set-queue", "full", "--max-bytes", "none")
    ids += insert(database, *jobs("full", [1]))
    drained(database)
    assert [it.id for it in client.list(queue="full")] == ids


def test_locked_held_row_blocks_only_its_queue(postgres, database, client, start):
    insert(database, *jobs("locked", [1, 2]), *jobs("unlocked", [3]))
    database.execute("UPDATE quorate_outbox SET waits_for = job ->> 'queue'")
    with postgres.connect(autocommit=False) as editor:
        editor.execute("SELECT FROM quorate_outbox WHERE seq = 1 FOR UPDATE")
        start()
        until(lambda: payloads(client, "unlocked"))
        assert payloads(client, "locked") == []
    until(lambda: payloads(client, "locked") == [1, 2])


def test_forbidden_queue_holds_only_its_dependents(database, server, client, start):
    token = server.operate("token", "create", "some", "--scope", "add", "--queue", "child,free").strip()
    insert(
        database,
        *jobs("parent", [1], work_id="parent"),
        *jobs("child", [2], depends_on=["parent"]),
        *jobs("child", [3]),
        *jobs("free", [4], depends_on=["nobody"]),
        *jobs("free", [5]),
    )
    relay = start(QUEUE_ACCESS_TOKEN=token)
    until(lambda: column(database, "waits_for") == ["parent", "child", "child", ""])
    assert payloads(client, "free") == [5]
    relay.kill()
    start()
    until(lambda: len(column(database)) == 1)
    assert payloads(client, "child") == [2, 3]
    assert "nobody" in column(database, "error")[0]


def test_rejected_rows_block_nothing_and_can_be_resent(database, client, start):
    client.add(1, id="taken")
    client.set_queue("tiny", max_bytes=1)
    wrong = {
        "is 2 bytes.* is 1": {"queue": "tiny", "payload": 10},
        "priority": {"priority": 101},
        "colour": {"payload": 1, "colour\0é": 1},
        "payload_too_large: `?payload": {"payload": "x" * (1 << 20)},
        "payload_too_large: The job": {"payload": "x" * (3 << 20)},
        "invalid_json": '{"payload": ' + "[" * 127 + "]" * 127 + "}",
        "id_conflict": {"work_id": "taken", "payload": 2},
        "dependency_cycle": {"work_id": "self", "depends_on": ["self"]},
        "names later": {"work_id": "early", "depends_on": ["later"]},
    }
    good = jobs("mixed", range(len(wrong)), group="mixed")
    insert(database, *[it for pair in zip(wrong.values(), good, strict=True) for it in pair], {"work_id": "later"})
    relay = start()
    until(lambda: all(column(database, "error")))
    for pattern, error in zip(wrong, column(database, "error"), strict=True):
        assert re.search(pattern, error)
    assert payloads(client, "mixed") == list(range(len(wrong)))
    status = outbox("status", "--check")
    assert (status.returncode, outbox("status").returncode) == (1, 0)
    assert "id_conflict" in status.stdout and "id_conflict" in relay.log()
    database.execute(re.search("UPDATE .*", status.stdout)[0])
    until(lambda: client.get("early"))


@pytest.mark.parametrize(("encoding", "codec"), [("sql_ascii", "utf8"), ("win1252", "cp1252")])
def test_text_without_a_unicode_form_fails_only_its_row(postgres, database, client, start, encoding, codec):
    database.execute(f"CREATE DATABASE {encoding} ENCODING {encoding} TEMPLATE template0")
    with postgres.create_outbox(dbname=encoding) as legacy:
        for text in (b"\x81", "é".encode(codec)):
            legacy.execute(
                b"""INSERT INTO quorate_outbox (job) VALUES ('{"queue": "%s", "payload": "%s"}')""" % (codec.encode(), text)
            )
        start(QUEUE_OUTBOX_DATABASE=postgres.url_of("relay", database=encoding))
        until(lambda: column(legacy, "error IS NOT NULL") == [True])
    assert payloads(client, codec) == ["é"]


def api_error(code, retryable=False):
    return {"error": "scripted", "code": code, "retryable": retryable, "applied": "no", "details": {}}


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (401, api_error("unauthorized")),
        (403, api_error("forbidden")),
        (408, api_error("invalid_json", retryable=True) | {"details": {"retry_after_ms": 60_000}}),
        (503, api_error("memory_full", retryable=True)),
        (404, "<html>scripted</html>"),
        (400, "<html>scripted</html>"),
        (200, '"scripted"'),
        (413, "<html>scripted</html>"),
    ],
)
def test_other_responses_keep_the_row(postgres, database, client, start, status, body):
    class Handler(ScriptedHandler):
        def answer(self, request):
            if json.loads(request)["items"]:
                return self.say(status, body)
            return self.say(200, {"status": "added", "count": 0, "work_ids": [], "items": [], "rev": 1})

    [job] = insert(database, {})
    with ScriptedServer(Handler, address=("127.0.0.1", free_ports()[0])) as proxy:
        relay = start(QUEUE_ADDR=proxy.address, QUEUE_CA_FILE=postgres.authority)
        until(lambda: "scripted" in relay.log())
        until(lambda: column(database, "waits_for") == ["default" if status in (400, 413) else ""])
        assert (column(database, "error"), relay.poll()) == ([None], None)
        start()
        drained(database)
    assert client.get(job)


def test_relay_outlasts_outages_of_both_sides(postgres, server, client, start):
    postgres.kill()
    assert outbox("status", "--check").returncode == 5
    relay = start()
    until(lambda: "retrying" in relay.log())
    postgres.start()
    until(lambda: "relaying" in relay.log())
    server.kill()
    with postgres.connect() as database:
        [job] = insert(database, {})
    until(lambda: "can't add jobs" in relay.log())
    postgres.kill()
    postgres.start()
    server.start()
    until(lambda: client.get(job))


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_relay_that_stops_after_its_add_repeats_no_job(database, client, start, fault):
    pause_deletes(database)
    insert(database, *jobs(fault.name, [1, 2]))
    first = start()
    until(lambda: relay_waits_for(database, "advisory"))
    first.send_signal(fault)
    client.claim(fault.name)[0].complete()
    database.execute("SELECT pg_advisory_unlock(1)")
    insert(database, *jobs(fault.name, [3]))
    second = start()
    drained(database)
    if fault == signal.SIGSTOP:
        second.kill()
        first.send_signal(signal.SIGCONT)
    insert(database, *jobs(fault.name, [4]))
    drained(database)
    assert [it.payload for it in client.claim(fault.name, max=9)] == [2, 3, 4]


def test_nothing_is_added_that_cannot_be_deleted(database, client, start):
    relay = start()
    until(lambda: "relaying" in relay.log())
    database.execute("REVOKE DELETE ON quorate_outbox FROM relay")
    [job] = insert(database, {})
    grant = until(lambda: re.search("GRANT [^;]*", relay.log()))[0]
    assert client.get(job) is None
    database.execute(grant)
    until(lambda: client.get(job))


def test_row_that_changes_after_its_read_is_read_again(postgres, database, client, start):
    insert(database, *jobs("edited", [1]))
    with postgres.connect(autocommit=False) as editor:
        editor.execute("UPDATE quorate_outbox SET job = %s", [json.dumps(*jobs("edited", [2]))])
        start()
        until(lambda: relay_waits_for(database, "transactionid"))
    drained(database)
    assert payloads(client, "edited") == [2]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_memory_is_bounded_with_large_rows(database, own_server, start):
    def peak_mib():
        return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{relay.pid}/status").read_text())[1]) >> 10

    relay = start(PGSSLMODE="disable")
    until(lambda: "relaying" in relay.log())
    before = peak_mib()
    sql = "INSERT INTO quorate_outbox (job) SELECT json_build_object('payload', repeat('x', %s)) FROM generate_series(1, %s)"
    database.execute(sql, [80 << 20, 1])
    database.execute(sql, [(1 << 20) - 2, 200])
    until(lambda: column(database) == [1], 300)
    assert own_server.operate("count").strip() == "200"
    assert peak_mib() - before < 64


def test_check_fails_for_an_old_row(database):
    assert outbox("status").stdout == "waiting 0\nrejected 0\n"
    insert(database, {})
    assert outbox("status", "--check").returncode == 0
    database.execute("UPDATE quorate_outbox SET created_at = now() - interval '61 s'")
    status = outbox("status", "--check")
    assert status.returncode == 1 and "queue outbox relay" in status.stdout
