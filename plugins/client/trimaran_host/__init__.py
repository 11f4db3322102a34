"""The host of a shared store. trimaran_client/shared has its clients, and the files that both use."""
