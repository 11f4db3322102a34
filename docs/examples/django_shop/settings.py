import os

ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.views"
INSTALLED_APPS = ["trimaran_django", "shop"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "db.sqlite3",
        "ATOMIC_REQUESTS": True,
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }
}
TRIMARAN = {"location": os.getenv("STORE", "data")}
TASKS = {
    "default": {
        "BACKEND": "trimaran_django.backend.TaskBackend",
        "OPTIONS": {"consumers": 4, "attempts_max": 10, "retry_delay_s": 1, "result_ttl_s": 24 * 3600},
    }
}
