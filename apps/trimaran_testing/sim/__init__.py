"""Simulates a whole cluster in one process, in virtual time, and checks what its clients saw."""
