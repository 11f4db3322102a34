"""`client.cluster`, `client.maintenance` and `client.auth` for threads."""

from __future__ import annotations

from trimaran_client.admin.auth import Auth
from trimaran_client.admin.cluster import Cluster
from trimaran_client.admin.maintenance import Maintenance
from trimaran_client.admin.snapshot import Snapshot
from trimaran_client.blocking.adapters import Adapter, Forwarded, PullingAdapter, blocking, entering


class BlockingCluster(Adapter[Cluster]):
    members = blocking(Cluster.members)
    add = blocking(Cluster.add)
    remove = blocking(Cluster.remove)
    update = blocking(Cluster.update)
    promote = blocking(Cluster.promote)


class BlockingSnapshot(PullingAdapter[bytes, Snapshot]):
    version = Forwarded[str]()
    received_bytes = Forwarded[int]()
    remaining_bytes = Forwarded[int]()
    size_bytes = Forwarded[int]()


class BlockingMaintenance(Adapter[Maintenance]):
    alarms = blocking(Maintenance.alarms)
    disarm = blocking(Maintenance.disarm)
    disarm_all = blocking(Maintenance.disarm_all)
    status = blocking(Maintenance.status)
    defragment = blocking(Maintenance.defragment)
    hash_kv = blocking(Maintenance.hash_kv)
    snapshot = entering(Maintenance.snapshot, BlockingSnapshot)
    move_leader = blocking(Maintenance.move_leader)
    downgrade_validate = blocking(Maintenance.downgrade_validate)
    downgrade_enable = blocking(Maintenance.downgrade_enable)
    downgrade_cancel = blocking(Maintenance.downgrade_cancel)


class BlockingAuth(Adapter[Auth]):
    enable = blocking(Auth.enable)
    disable = blocking(Auth.disable)
    status = blocking(Auth.status)
    authenticate = blocking(Auth.authenticate)
    user_add = blocking(Auth.user_add)
    user_delete = blocking(Auth.user_delete)
    user_get = blocking(Auth.user_get)
    user_list = blocking(Auth.user_list)
    user_change_password = blocking(Auth.user_change_password)
    user_grant_role = blocking(Auth.user_grant_role)
    user_revoke_role = blocking(Auth.user_revoke_role)
    role_add = blocking(Auth.role_add)
    role_delete = blocking(Auth.role_delete)
    role_get = blocking(Auth.role_get)
    role_list = blocking(Auth.role_list)
    role_grant_permission = blocking(Auth.role_grant_permission)
    role_revoke_permission = blocking(Auth.role_revoke_permission)
