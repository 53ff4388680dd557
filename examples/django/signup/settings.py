"""Settings for a local trial."""

SECRET_KEY = "only for this example"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "signup.urls"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "signup.db"}}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "quorate.django", "signup"]
TASKS = {"default": {"BACKEND": "quorate.django.QuorateBackend", "OPTIONS": {"max_attempts": 5, "backoff": {"initial": 0.1}}}}
