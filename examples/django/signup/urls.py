"""The application's views."""

from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from opentelemetry import trace

from .tasks import welcome


def sign_up(request: HttpRequest) -> JsonResponse:
    """Create a user. The job is added when the transaction commits."""
    with trace.get_tracer("signup").start_as_current_span("POST /users") as span, transaction.atomic():
        user = User.objects.create(username=request.POST["name"])
        result = welcome.enqueue(user.pk)
    return JsonResponse({"job": result.id, "trace": f"{span.get_span_context().trace_id:032x}"}, status=202)


def look_up(_: HttpRequest, id: str) -> JsonResponse:
    """Show the state of a job."""
    result = welcome.get_result(id)
    return JsonResponse({"status": result.status, "errors": [it.exception_class_path for it in result.errors]})


urlpatterns = [path("users", sign_up), path("jobs/<id>", look_up)]
