"""What the next release takes away from the surface of the previous one. Empty both lists when you record a release."""

_KEYWORDS = ("client_tls", "peer_tls", "learner_policy", "heartbeat_interval_s", "election_timeout_s")
_KEYWORDS += ("watch_progress_notify_interval_s", "corrupt_check_time_s", "auth_token_ttl_s")
_STORE_SUITES = ("LogStore", "StateStore", "Storage")
_OTHER_SUITES = ("AuthProvider", "Callers", "Consensus", "Frontend", "Kernel", "Passwords", "PeerTransport")
_OTHER_SUITES += ("SharedLog", "Tokens", "UserPasswords")

#: Paths that are gone, with everything below them. CHANGELOG.md must have an upgrade step for each.
REMOVED = [
    *(f"trimaran.client.NodeSettings.{keyword}" for keyword in _KEYWORDS),
    "trimaran.hooks.commands.COMMANDS",
    "trimaran.hooks.frontend.Journeys",
    "trimaran.hooks.frontend.SECRET_OPTIONS",
    "trimaran.hooks.loader.Kind",
    "trimaran.hooks.order.Asked",
    "trimaran.hooks.transport.Known",
    "trimaran.member.call",
    "trimaran.order.errors.RaftError",
    "trimaran.recipes.Session.delete_later",
    "trimaran.recipes.Session.until_cleared",
    "trimaran.runtime.node.NodeError",
    "trimaran_support.framing.VisitorLeft",
    "trimaran_support.sockets.VisitorLeft",
    "trimaran_support.text.is_utf16",
    "trimaran_support.text.without_bom",
    "trimaran_support.tls.load_pair",
    "trimaran_support.tls.warn_of_dates",
    *(f"trimaran_testing.{suite}Contract.check_damage" for suite in ("LogStore", "Storage")),
    *(f"trimaran_testing.{suite}Contract.check_operations" for suite in ("Kernel", *_STORE_SUITES)),
    *(f"trimaran_testing.{suite}Contract.pytest_generate_tests" for suite in (*_STORE_SUITES, *_OTHER_SUITES)),
]

#: Packages and modules of which tests/public.py now lists only a part, or nothing. Their other names must still work.
UNLISTED = [
    "trimaran.api",
    "trimaran.disk",
    "trimaran.hooks.discovery",
    "trimaran.hooks.option_fields",
    "trimaran.hooks.option_types",
    "trimaran.node",
    "trimaran_support",
    "trimaran_tools",
]
