"""Many tenants' documents, within one provider's quota: `python documents.py [OUTAGE_SECONDS]`."""

import random
import sys
import threading
from collections import defaultdict
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from provider import QUOTA, WINDOW, Provider

import quorate

PROVIDER_PORT = 8650
#: How long the queue pauses if the provider doesn't say, s.
OUTAGE_PAUSE = 5
CONCURRENCY = 8

app = quorate.App()


@app.task(queue="documents", workflow=True)
def read_document(pages: list[str]) -> list[str]:
    """Run a child job for each page. The children inherit the document's share."""
    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    children = [read_page.options(cost=len(page.split())).job(page) for page in pages]
    return list(job.gather("pages", children).results())


@app.task(queue="pages")
def read_page(text: str) -> str:
    """Ask the provider for a summary. If it is busy or down, pause the queue for all tenants."""
    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    request = Request(f"http://127.0.0.1:{PROVIDER_PORT}/", text.encode(), {"Idempotency-Key": job.id})
    try:
        with urlopen(request, timeout=30) as response:
            return str(response.read().decode())
    except OSError as error:
        if isinstance(error, HTTPError) and error.code < 500 and error.code != 429:
            raise quorate.Refuse(str(error)) from error
        retry_after = error.headers["Retry-After"] if isinstance(error, HTTPError) else None
        job.release(pause_queue=float(retry_after or OUTAGE_PAUSE), reason=str(error))
        return ""


def upload() -> list[quorate.Added]:
    """Add 100 pages of 20 tenants. The first tenant has 43 of them."""
    # The queue counts a page at its claim, and the provider a little later. The longer period covers that time.
    app.client.set_queue("pages", rate=QUOTA, rate_period=WINDOW * 1.04)
    tokens = random.Random(1)
    return [
        read_document.options(share=f"tenant-{tenant}").add(["word " * tokens.randint(50, 800) for _ in range(pages)])
        for tenant, pages in enumerate([43] + [3] * 19)
    ]


def overtaken(pages: list[quorate.Job]) -> int:
    """Return how many tenants waited for their first page while another tenant got three."""
    starts: dict[str | None, list[int]] = defaultdict(list)
    waiting_since: dict[str | None, int] = {}
    for page in sorted(pages, key=lambda it: it.raw["attempts"][0]["claimed_at_ms"]):
        starts[page.share].append(page.raw["attempts"][0]["claimed_at_ms"])
        waiting_since.setdefault(page.share, page.raw["added_at_ms"])
    triples = [(own[it], own[it + 2]) for own in starts.values() for it in range(len(own) - 2)]
    return sum(
        any(since < first and third < starts[share][0] for first, third in triples) for share, since in waiting_since.items()
    )


def main(outage: float) -> None:
    """Process the documents, and print the measurements. An outage starts with the 31st call."""
    worker = app.worker(concurrency=CONCURRENCY)
    with Provider(PROVIDER_PORT, outage=outage, outage_after=30) as provider:
        documents = upload()
        threading.Thread(target=worker.run).start()
        try:
            summaries = [summary for document in documents for summary in document.result(120 + outage)]
        finally:
            worker.stop()

    pages = app.client.list(queue="pages", order="newest", limit=len(summaries))
    print(f"pages: {len(summaries)}")
    print(f"use of the quota: {provider.use_of_quota():.1%}")
    print(f"rejections: {provider.statuses[429]}")
    print(f"tenants that were overtaken: {overtaken(pages)}")
    print(f"calls during an outage of {outage:g} s: {provider.statuses[503]}")


if __name__ == "__main__":
    main(float(sys.argv[1]) if sys.argv[1:] else 0)
