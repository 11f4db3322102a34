"""asyncio on virtual time. Knows nothing about members or programs."""
