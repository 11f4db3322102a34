"""What the scenarios share."""

import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from django.core.management import call_command
from django.db import connections

from trimaran_django import store

raises = unittest.TestCase().assertRaisesRegex


def sql(text, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchall() if cursor.description else None


def prepare():
    call_command("migrate", verbosity=0)
    sql("CREATE TABLE account (total int)")
    sql("INSERT INTO account VALUES (0)")


def total():
    return sql("SELECT total FROM account")[0][0]


def add():
    sql(f"UPDATE account SET total = {total() + 1}")


def held():
    """The number of keys of all locks."""
    return store.get_prefix("locks/").count


def until(condition):
    ends_at = time.monotonic() + 90
    while not (result := condition()):
        assert time.monotonic() < ends_at, "the condition never became true"
        time.sleep(0.02)
    return result


def together(*functions):
    """What each has raised, in a thread of its own."""

    def run(function):
        try:
            function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(len(functions)) as pool:
        return [future.exception() for future in [pool.submit(run, each) for each in functions]]


def process(text):
    return subprocess.Popen([sys.executable, "-c", f"import django; django.setup()\n{text}"])


def manage(*words, **options):
    return subprocess.Popen([sys.executable, "-m", "django", *words], text=True, **options)
