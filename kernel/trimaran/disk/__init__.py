"""The data directory and durable file writes."""
