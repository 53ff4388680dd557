"""Sets up tracing in the web server and in each worker process."""

from django.apps import AppConfig
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

import quorate.django
import quorate.otel


class SignupConfig(AppConfig):
    """The application."""

    name = "signup"

    def ready(self) -> None:
        """Print each span as a line of JSON."""
        provider = TracerProvider()
        provider.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter(formatter=lambda span: span.to_json(None) + "\n")))
        trace.set_tracer_provider(provider)
        quorate.otel.instrument(quorate.django.get_app())
