import os

ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop"
INSTALLED_APPS = ["trimaran_django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TRIMARAN = {"location": os.getenv("STORE", "data"), "backup_url": os.getenv("BACKUP_URL")}
TEST_RUNNER = "trimaran_django.testing.Runner"
