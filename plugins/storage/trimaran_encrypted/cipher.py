"""The public path of a key, which `Keyring.active` returns."""

from trimaran_cipher.cipher import Key

__all__ = ["Key"]
