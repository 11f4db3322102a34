"""Opens an authorizer, admission check or observer without a member. The test moves its clock and runs its jobs."""

import itertools
import sys

from trimaran.api.keyrange import KeyRange
from trimaran.hooks.loader import make_options
from trimaran.hooks.policy import Action, Principal, Put, Request, Verb
from trimaran_testing.recording import KeptLog

PUT = "/etcdserverpb.KV/Put"


class Store(set):
    def __init__(self):
        super().__init__()
        self.leases = set()
        self.lookups = 0

    def has_lease(self, lease):
        self.lookups += 1
        return lease in self.leases

    def count(self, key, range_end=b""):
        return sum(each in KeyRange(key, range_end) for each in self)


class Context:
    follows_stored_roles = False

    def __init__(self, plugin, **options):
        self.options = make_options(plugin, options)
        self.log, self.store = KeptLog(), Store()
        self.time_s = 0.0
        self.changes = 0
        self.digests = []
        self._closers = []
        self.opened = plugin.open(self)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for job in self._closers:
            job()

    def now(self):
        return self.time_s

    def rules_changed(self, switch):
        switch()
        self.changes += 1

    def report_rules(self, digest):
        self.digests.append(digest)

    def every(self, seconds, job):
        self.poll = job

    def on_close(self, job):
        self._closers.append(job)

    def add_metrics(self, collect):
        self._collect = collect

    def metric(self, name):
        return {family.name: family.samples[0].value for family in self._collect()}[name]

    def logged(self, event):
        return [values for name, values in self.log.lines if name == event]


def user(name="alice", *groups):
    return Principal(name, frozenset(groups), "token", "192.0.2.1:5000")


def putting(*keys, value=b"v", principal=None, via=""):
    actions, puts = [Action(Verb.WRITE, PUT, key) for key in keys], [Put(key, value) for key in keys]
    return Request(principal or user(), PUT, actions, puts, via=via, is_write=True)


def lines_run(function):
    count = itertools.count()

    def trace(frame, event, argument):
        next(count)
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(previous)
    return next(count)
