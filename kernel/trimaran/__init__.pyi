from trimaran import client as client
from trimaran import errors as errors
from trimaran import recipes as recipes
from trimaran.failures import StartupError as StartupError
from trimaran.hooks.auth import AuthError as AuthError
from trimaran.hooks.discovery import PluginError as PluginError
from trimaran.hooks.frontend import FrontendError as FrontendError
from trimaran.hooks.order import SharedLogError as SharedLogError
from trimaran.hooks.pages import PagesError as PagesError
from trimaran.hooks.storage import StorageError as StorageError
from trimaran.hooks.storage import StorageLockedError as StorageLockedError
from trimaran.hooks.transport import TransportError as TransportError
from trimaran.runtime.base.config import ConfigError as ConfigError
from trimaran.runtime.failure import NodeError as NodeError
from trimaran.runtime.failure import NodeRemovedError as NodeRemovedError
from trimaran_client import Delete as Delete
from trimaran_client import Get as Get
from trimaran_client import Key as Key
from trimaran_client import Put as Put
from trimaran_client import Txn as Txn
from trimaran_client import connect as connect
from trimaran_client import connect_blocking as connect_blocking
from trimaran_client import open_node as open_node
from trimaran_client import open_node_asyncio as open_node_asyncio
from trimaran_client import open_node_blocking as open_node_blocking

__version__: str
