"""Local state that a watch keeps up to date.

prefix_feed.py  all keys of a prefix, and then their changes
follower.py     the task and the loops of a cache, a resolver or a live value
live.py         one key's latest valid value
"""
