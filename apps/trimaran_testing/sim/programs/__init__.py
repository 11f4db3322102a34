"""Programs that use the real client: their processes, connections, faults, workloads and invariants."""
