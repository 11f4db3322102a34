"""trimaran_certificate: takes the user name from the common name of a verified client certificate.

callers.py   finds the user of a common name
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.auth import AuthPlugin
from trimaran_certificate.callers import CertificateOptions, open_callers

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_auth() -> AuthPlugin:
    return AuthPlugin(
        name="certificate",
        summary="takes the user name from the common name of a client certificate verified by --trusted-ca-file",
        open_callers=open_callers,
        options_type=CertificateOptions,
    )
