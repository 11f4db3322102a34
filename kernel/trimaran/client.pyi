from trimaran_client import *  # noqa: F403
from trimaran_host.embedded.aio import AsyncioNode as AsyncioNode
from trimaran_host.embedded.aio import open_node_asyncio as open_node_asyncio
from trimaran_host.embedded.blocking import BlockingNode as BlockingNode
from trimaran_host.embedded.blocking import open_node_blocking as open_node_blocking
from trimaran_host.embedded.trio_node import EmbeddedNode as EmbeddedNode
from trimaran_host.embedded.trio_node import NodeSettings as NodeSettings
from trimaran_host.embedded.trio_node import open_node as open_node
from trimaran_host.shared.blocking import open_store_blocking as open_store_blocking
from trimaran_host.shared.store import open_store as open_store
from trimaran_host.shared.terms import StoreConflictError as StoreConflictError
