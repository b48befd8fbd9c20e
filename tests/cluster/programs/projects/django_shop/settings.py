"""The settings of a small Django project, with an SQLite database and a logger that does not propagate."""

import os

SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.views"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3", "ATOMIC_REQUESTS": True}}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {
        "shop": {"class": "logging.FileHandler", "filename": os.path.abspath("shop.log")},
        "root": {"class": "logging.FileHandler", "filename": os.path.abspath("root.log")},
    },
    "root": {"handlers": ["root"], "level": "WARNING"},
    "loggers": {"shop": {"handlers": ["shop"], "level": "INFO", "propagate": False}},
}
