"""A member's counters, and metrics in general. Pure: knows neither the clock nor the reader.

histogram.py   how many values fell between given bounds
member.py      the counters of one member
peer.py        the counters of the links to one other member
family.py      metrics with the same name, for exposition

family.py and histogram.py are public.
"""
