"""Position reports, which let a watch without events resume after the revision where it began has been compacted.

A client asks for them in the metadata of its Watch stream; etcd and older releases ignore that. A report is a
WatchResponse that is not `canceled`, but has a `compact_revision`: its watch has all events up to that revision. With
the watch ID -1, that holds for every watch of the stream.
"""

from typing import Final

POSITIONS_FIELD: Final = "trimaran-positions"
