"""What the next release takes away from the surface of the newest one. Empty both lists when you record a release."""

#: Paths that are gone, with everything below them. CHANGELOG.md must have an upgrade step for each.
REMOVED = []

#: Packages and modules of which tests/public.py now lists only a part, or nothing. Their other names must still work.
UNLISTED = []
