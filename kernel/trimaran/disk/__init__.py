"""The data directory and durable file writes. Storage plugins may use both modules."""
