"""Adds programs and their faults to a plan."""

from __future__ import annotations

from trimaran_testing.sim.plan_types import RunPlan


def with_programs(plan: RunPlan) -> RunPlan:
    return plan
