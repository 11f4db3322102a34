"""Each part of the node with its implementation. mypy checks their types, and test_layering.py that none is left out."""

from typing import TypeVar

import trimaran_autojoin.engine
import trimaran_callers.clients
import trimaran_frontend_host.host
import trimaran_maintenance
import trimaran_metrics
import trimaran_metrics.debug_vars
import trimaran_metrics.slowness
import trimaran_observers.observers
import trimaran_service_host.host
import trimaran_shared_log.start
import trimaran_support.self_signed
import trimaran_tasks
import trimaran_upkeep.duties
import trimaran_upkeep.reclaim
import trimaran_upkeep.recovery
import trimaran_upkeep.repair_link
import trimaran_upkeep.repair_policy
import trimaran_users
import trimaran_users.passwords
from trimaran.runtime.base.host import SLOWNESS
from trimaran.runtime.base.optional import Part
from trimaran.runtime.cluster.engine import REPAIR
from trimaran.runtime.cluster.exchange import MEMBERS_PAGE, REPAIR_SOURCE
from trimaran.runtime.hosting.auth import PASSWORDS
from trimaran.runtime.hosting.policy import OBSERVERS
from trimaran.runtime.hosting.services import AUTH_SERVICE, MAINTENANCE_SERVICE, SERVICES
from trimaran.runtime.hosting.upkeep import CORRUPTION_CHECK, DUTIES, RECLAIMER
from trimaran.runtime.node import (
    AUTO_JOIN,
    CALLER_CLIENT,
    FRONTENDS,
    METRICS,
    RAFT_STATUS,
    RECOVERY,
    SELF_SIGNED,
    SHARED_LOG,
    TASKS,
)

T = TypeVar("T")


def typed(part: Part[T], implementation: T) -> tuple[str, object]:
    return part.name, implementation


IMPLEMENTATIONS = [
    typed(AUTH_SERVICE, trimaran_users.handlers),
    typed(AUTO_JOIN, trimaran_autojoin.engine.AutoJoinEngine),
    typed(CALLER_CLIENT, trimaran_callers.clients.frontend_client),
    typed(CORRUPTION_CHECK, trimaran_upkeep.duties.open_corruption_check),
    typed(DUTIES, trimaran_upkeep.duties.begin_duties),
    typed(FRONTENDS, trimaran_frontend_host.host.FrontendHost),
    typed(MAINTENANCE_SERVICE, trimaran_maintenance.handlers),
    typed(MEMBERS_PAGE, trimaran_metrics.debug_vars.members_page),
    typed(METRICS, trimaran_metrics.node_metrics),
    typed(OBSERVERS, trimaran_observers.observers.ObserverQueues),
    typed(PASSWORDS, trimaran_users.passwords.PasswordChecks),
    typed(RAFT_STATUS, trimaran_metrics.debug_vars.raft_status),
    typed(RECLAIMER, trimaran_upkeep.reclaim.Reclaimer),
    typed(RECOVERY, trimaran_upkeep.recovery.Recovery),
    typed(REPAIR, trimaran_upkeep.repair_policy.Repairs),
    typed(REPAIR_SOURCE, trimaran_upkeep.repair_link.send_state),
    typed(SELF_SIGNED, trimaran_support.self_signed.add_certificates),
    typed(SERVICES, trimaran_service_host.host.ServiceHost),
    typed(SHARED_LOG, trimaran_shared_log.start.SharedLogEngine),
    typed(SLOWNESS, trimaran_metrics.slowness.Slowness),
    typed(TASKS, trimaran_tasks.open_tasks),
]
