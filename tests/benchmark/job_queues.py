"""The queues of jobs.py. Each yields a function that adds a job, and one that runs jobs until its process is killed."""

from contextlib import closing, contextmanager

PAYLOAD = "x" * 256


@contextmanager
def trimaran_queue(location, run_job):
    import trimaran

    with trimaran.open_store_blocking(location) as store:
        queue = store.work_queue("jobs")
        yield lambda: queue.enqueue(PAYLOAD.encode()), lambda: queue.consume(run_job).wait()


@contextmanager
def procrastinate_queue(dsn, run_job):
    from procrastinate import App, PsycopgConnector

    app = App(connector=PsycopgConnector(conninfo=dsn, min_size=1))
    task = app.task(name="job")(run_job)
    with app.open():
        yield lambda: task.defer(value=PAYLOAD), lambda: app.run_worker(delete_jobs="successful")


@contextmanager
def huey_queue(path, run_job):
    from huey import SqliteHuey

    huey = SqliteHuey(filename=path, fsync=True, results=False, timeout=60)
    task = huey.task(name="job")(
        lambda value: run_job(value)
    )  # its module is part of its name, and must not be __main__
    # By default, an idle consumer would poll only every 0.1 to 10 s.
    with closing(huey.storage):
        yield lambda: task(PAYLOAD), lambda: huey.create_consumer(initial_delay=0.01, max_delay=0.01).run()


QUEUES = {
    "PostgreSQL": trimaran_queue,
    "Procrastinate": procrastinate_queue,
    "directory": trimaran_queue,
    "Huey": huey_queue,
}


def prepare(name, folder, postgres):
    """Returns where the queue is."""
    if name not in ("PostgreSQL", "Procrastinate"):
        return str(folder / "data")
    postgres.sql(f"CREATE DATABASE {folder.name}")
    dsn = postgres.dsn(dbname=folder.name)
    if name == "Procrastinate":
        from procrastinate import App, SyncPsycopgConnector

        with App(connector=SyncPsycopgConnector(conninfo=dsn)).open() as app:
            app.schema_manager.apply_schema()
        return dsn
    settings = folder / "member.toml"
    settings.write_text(
        f'data-dir = "{folder}/data"\norder = "postgresql"\n[plugins.order.postgresql]\ndsn = "{dsn}"\n'
    )
    return str(settings)
