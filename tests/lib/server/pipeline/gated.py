"""Gives a member in a plain loop plugins, with threads that run only when the test says so."""

from __future__ import annotations

from functools import partial

import trimaran_rbac
from tests.kernel.member.plain import PolicyPlugins, serve
from trimaran.hooks.policy import Authorizer
from trimaran.member.access.authorizers import Link
from trimaran.runtime.access.store_view import MemberStoreView
from trimaran_server.pipeline.admission import Check


class ManualPort:
    def __init__(self):
        self.jobs = []
        self.failures = []
        self.events = []
        self.before_response = False
        self.held = []
        self.problem = None

    def run(self, plugin, job, timeout_s, done):
        self.jobs.append((job, done))

    def step(self):
        """Run the oldest job now; the returned function delivers its result."""
        job, done = self.jobs.pop(0)
        try:
            return partial(done, job())
        except BaseException as error:
            return partial(done, error)

    def work(self):
        while self.jobs:
            self.step()()

    def failed(self, plugin, error):
        self.failures.append((plugin, error))

    def unix_time(self):
        return 1_800_000_000.0

    def stopwatch(self):
        return 0.0

    def observe(self, event, size_bytes):
        self.events.append(event)

    def when_recorded(self, done):
        self.held.append(done)

    def refusal(self, is_write):
        return None


def install(plain, *authorizers, checks=()):
    """`plain` is a PlainMember or a PlainPeer. Authorizers are "rbac", Authorizers, or functions, which run inline."""
    member, port, store = plain.member, ManualPort(), MemberStoreView()
    store.member = member
    links = []
    for number, each in enumerate(authorizers):
        if each == "rbac":
            rbac = Authorizer(partial(trimaran_rbac.authorize, store), inline=True, stored_roles=True)
            links.append(Link("rbac", rbac))
        else:
            links.append(Link(f"a{number}", each if isinstance(each, Authorizer) else Authorizer(each, inline=True)))
    named = [Check(f"c{number}", each) for number, each in enumerate(checks)]
    serve(plain, plugins=PolicyPlugins(port, links, authorizers != ("rbac",), named, port))
    return port


def abstain(principal, action):
    return None
