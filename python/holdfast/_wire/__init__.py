"""The messages and calls of the API, generated from ``proto/``: see ``python/generate_wire.py``.

They are not part of what users may rely on.
"""
