"""What a replica opens before its member starts, as one object for the engines and the repairs."""

from __future__ import annotations

from dataclasses import dataclass

from trimaran.hooks.loader import Plugins
from trimaran.hooks.order import OrderPlugin
from trimaran.member.base.core import MemberRandomness
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.stores import Stores


@dataclass(frozen=True)
class Resources:
    config: NodeConfig
    order: OrderPlugin
    stores: Stores
    peers: Peers
    host: TrioHost
    random: MemberRandomness
    plugins: Plugins
