"""Turns a program's objects into values, and back.

aliases.py     lets a pydantic model read what it writes
round_trip.py  compares a value with what a codec reads back
codec.py       text, JSON, models and dataclasses as values
"""
