"""A web application that does the jobs of `queue worker --post`. Start it with `uvicorn receiver:app`."""

import os
from pathlib import Path

from fastapi import FastAPI, HTTPException, Request
from standardwebhooks import Webhook, WebhookVerificationError

app = FastAPI()
webhook = Webhook(Path(os.environ["WEBHOOK_SECRET_FILE"]).read_text().split()[0])


@app.post("/jobs")
async def send_mail(request: Request) -> dict[str, str]:
    """Do one job. The reply is its result."""
    try:
        job = webhook.verify(await request.body(), dict(request.headers))
    except WebhookVerificationError:
        raise HTTPException(401, "wrong signature") from None
    address = job["payload"].get("to", "")
    if "@" not in address:
        raise HTTPException(422, "no such address")
    return {"sent": address}
