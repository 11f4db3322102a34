"""Writes that need more than one of etcd's operations, and namespaces.

expiring_rpc.py       a put with a TTL as one request
expiring_fallback.py  the same in etcd's requests
expiring.py           chooses between those two
counting.py           atomic counters
namespace.py          a backend that puts a prefix before every key
"""
