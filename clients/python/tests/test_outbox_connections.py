"""How `queue outbox` connects to PostgreSQL, and explains mistakes."""

import json
import re
import socket
import subprocess
from urllib.parse import quote

import pytest
from outbox_fixtures import *  # noqa: F403
from outbox_fixtures import drained, insert, outbox
from postgres import PASSWORD
from servers import AUTHORITY, Authority, until

from pytest_quorate import free_ports

pytestmark = pytest.mark.usefixtures("database")


def exit_code(url, **variables):
    ended = outbox("status", "--database", url, **variables)
    print(url, ended.stderr)
    return ended.returncode


def test_usual_connection_strings_work(postgres):
    url = postgres.url_of(f"relay:{quote(PASSWORD, safe='')}")
    for text in (
        f"{url}?sslmode=require&channel_binding=require",
        f"{url}?schema=other,public&pgbouncer=true&connection_limit=1",
        url.replace("postgresql", "postgresql+asyncpg") + "?ssl=require",
        f"host={postgres.folder} port={postgres.port} user=relay dbname=postgres sslmode=require",
        postgres.url_of("plain"),
        f"host=a,b hostaddr=127.0.0.1,127.0.0.1 port={postgres.port} user=tests dbname=postgres",
    ):
        assert exit_code(text, PGPASSWORD="wrong") == 0
    assert "database: colour" in outbox("status", "--database", f"{url}?colour=red").stderr


def test_certificates_are_verified_as_sslmode_says(postgres, tmp_path):
    url, ours, other = postgres.url_of("relay"), postgres.authority, Authority().file(tmp_path)
    misnamed = "host=other.invalid&hostaddr=127.0.0.1"
    identity = AUTHORITY.ca.issue_cert("relay.invalid", common_name="certified")
    identity.private_key_and_cert_chain_pem.write_to_path(own := tmp_path / "own.pem")
    for query, code in {
        f"sslmode=verify-full&sslrootcert={ours}": 0,
        f"sslmode=verify-full&sslrootcert={ours}&{misnamed}": 6,
        f"sslmode=verify-ca&sslrootcert={ours}&{misnamed}": 0,
        f"sslmode=require&sslrootcert={other}": 6,
        "sslmode=verify-full": 6,
        "sslmode=verify-ca": 2,
        "sslrootcert=missing.pem": 2,
        f"user=certified&sslcert={own}&sslkey={own}": 0,
        "user=certified": 6,
        "user=plain&sslmode=require": 6,
    }.items():
        assert exit_code(f"{url}?{query}") == code
    assert exit_code(f"{url}?sslrootcert=system", SSL_CERT_FILE=str(ours)) == 0


@pytest.mark.parametrize("signing", ["-x509", "| openssl x509 -req -signkey key.pem"])
def test_self_signed_certificates_work(postgres, tmp_path, signing):
    script = (
        f"openssl ecparam -genkey -noout -name prime256v1 | tee key.pem; openssl req -new -key key.pem -subj /CN=db {signing}"
    )
    file = postgres.write("self.pem", subprocess.check_output(script, shell=True, cwd=tmp_path, text=True))
    postgres.kill()
    postgres.start("self.pem")
    try:
        assert (
            exit_code(f"{postgres.url}?sslmode=require")
            == exit_code(f"{postgres.url}?sslmode=verify-ca&sslrootcert={file}")
            == 0
        )
    finally:
        postgres.kill()
        postgres.start()


def test_replica_fails_the_check_and_is_relayed_after_its_promotion(postgres, database, client, start):
    [job] = insert(database, {})
    postgres.kill()
    postgres.write("data/standby.signal", "")
    postgres.start()
    relay, status = start(), outbox("status", "--check")
    until(lambda: "does not allow writes" in relay.log())
    assert (status.returncode, "replica" in status.stdout, client.get(job)) == (1, True, None)
    with postgres.connect() as replica:
        replica.execute("SELECT pg_promote()")
    until(lambda: client.get(job))


def test_search_path_is_read_as_by_postgresql(postgres, database):
    database.execute(f"CREATE SCHEMA app; SET search_path = app; {outbox('schema').stdout}")
    for query, schema in {"search_path=App,public": "app", "currentSchema=%22it's%22,public": "public"}.items():
        status = outbox("status", "-o", "json", "--database", f"{postgres.url}?{query}")
        assert json.loads(status.stdout)["table"] == f"postgres.{schema}.quorate_outbox"
    database.execute("DROP SCHEMA app CASCADE")


def test_idle_relay_notices_a_read_only_primary_and_a_new_password(postgres, database, start):
    relay = start(QUEUE_OUTBOX_DATABASE=postgres.url_of("relay") + "?TimeZone=UTC")
    until(lambda: "postgres.public.quorate_outbox" in relay.log() and "TimeZone" in relay.log())
    database.execute("SET default_transaction_read_only = off")
    try:
        database.execute("ALTER SYSTEM SET default_transaction_read_only = on")
        database.execute("SELECT pg_reload_conf()")
        until(lambda: "does not allow writes" in relay.log())
        database.execute("ALTER ROLE relay PASSWORD 'other'")
        assert relay.wait(60) == 6
    finally:
        database.execute("ALTER ROLE relay PASSWORD '{}'".format(PASSWORD.replace("'", "''")))
        database.execute("ALTER SYSTEM RESET default_transaction_read_only")
        postgres.kill()
        postgres.start()


def test_hung_host_is_skipped(postgres, database, start):
    with socket.create_server(("127.0.0.1", port := free_ports()[0])):
        insert(database, {})
        start(QUEUE_OUTBOX_DATABASE=postgres.url.replace("@", f"@127.0.0.1:{port},") + "?connect_timeout=2")
        drained(database)


@pytest.mark.parametrize("command", ["relay", "status"])
def test_mistakes_name_their_fix(postgres, database, command):
    def fails(code, pattern, *words, **variables):
        ended = outbox(command, *words, **variables)
        found = re.search(pattern, ended.stderr)
        assert found and ended.returncode == code, ended.stderr
        return found[0]

    fails(2, "--database", QUEUE_OUTBOX_DATABASE="")
    fails(2, "unexpected argument", postgres.url_of("relay:s3cret"))
    fails(2, "unexpected argument", "user=relay password = 'my s3cret'")
    fails(2, "percent-encode", "--database", postgres.url_of(f"relay:{PASSWORD}"))
    fails(2, "sslmod", "--database", f"{postgres.url}?sslmod=require")
    fails(6, "PGPASSWORD", PGPASSWORD="s3cret")
    fails(6, "PGPASSWORD", PGPASSWORD="")
    fails(3, "database's name", "--database", postgres.url_of("relay", database="typo"))
    fails(3, "queue outbox schema", "--database", f"{postgres.url}?schema=other")
    database.execute("REVOKE ALL ON quorate_outbox FROM relay; ALTER TABLE quorate_outbox ENABLE ROW LEVEL SECURITY")
    database.execute(fails(6, "GRANT .*"))
    database.execute(fails(6, "CREATE POLICY .*"))
    assert outbox("status").returncode == 0
