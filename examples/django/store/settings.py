"""Settings for a local trial. The variables PGHOST, PGUSER and so on name the database."""

import os

SECRET_KEY = "only for this example"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "store.urls"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "postgres")}}
INSTALLED_APPS = ["quorate.django", "quorate.django.outbox", "store"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
OPTIONS = {"outbox": True}
TASKS = {"default": {"BACKEND": "quorate.django.QuorateBackend", "OPTIONS": OPTIONS}}
#: The mock payment service and the mock carrier are views of this application.
PARTNERS = os.environ.get("STORE_PARTNERS", "http://127.0.0.1:8000")
