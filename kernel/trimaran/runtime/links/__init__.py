"""Connections to the other members, through the transport plugins.

greeting.py        the first message on a link
witness.py         each peer's progress, which reveals a rolled-back volume
peer.py            the queues and links for one member
peers.py           dials and accepts all links
plaintext_join.py  refuses an unencrypted member that joins an encrypted cluster
"""
