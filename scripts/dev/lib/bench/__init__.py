"""The rows of ``scripts/bench --beside etcd`` that compare each interface with etcd's.

``rows`` lists them, ``clusters`` starts the nodes, and ``contents`` fills them. Each client runs in
a ``worker`` process, which repeats a call of ``with_python``, ``with_aetcd``, ``with_http`` or
``with_commands``. The worker for Rust is a mode of ``holdfast-beside``.
"""
