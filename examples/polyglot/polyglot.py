"""A workflow whose children run in Go and Rust: `python polyglot.py PAGE…`."""

import sys

import quorate

app = quorate.App()


@app.task(workflow=True)
def summarize(pages: list[str]) -> dict[str, int]:
    """Return the number of words and a checksum."""
    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    counts = job.gather("count", [{"queue": "go", "type": "count", "payload": {"text": it}} for it in pages])
    checksum = job.call("checksum", {"queue": "rust", "type": "checksum", "payload": {"text": "".join(pages)}})
    return {"words": sum(counts.results()), "checksum": checksum}


if __name__ == "__main__":
    print(summarize.add(sys.argv[1:]).result())
