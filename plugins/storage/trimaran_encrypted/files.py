"""The public path of what writes and reads a file with a member's keys, such as a snapshot."""

from trimaran_cipher.files import StreamEncoder, open_stream

__all__ = ["StreamEncoder", "open_stream"]
