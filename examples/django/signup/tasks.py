"""The application's task."""

import time

from django.contrib.auth.models import User
from django.tasks import TaskContext, task


@task(takes_context=True)
def welcome(context: TaskContext, user_id: int) -> str:
    """Pretend to send a mail through a slow server that fails at first."""
    if context.attempt == 1:
        raise ConnectionError("the mail server is busy")
    time.sleep(1)
    return f"welcome, {User.objects.get(pk=user_id).username}"
