"""Encryption with a member's keys, for the wrapper `encrypted`, the offline tools and the backup.

cipher.py    seals and opens values with one key
key_file.py  reads and writes a file of keys
keyring.py   the keys of such a file, as it changes
files.py     encrypted streams and temporary files
"""
