"""Carries calls from a program to the cluster and back, for every flavour of client.

The modules, from the caller to the wire:
- ``context``: a client's cluster, namespace and time-out.
- ``engine``: reads, writes and streams. ``runtime`` holds its per-process state.
- ``paging``: reads a list one page ahead.
- ``pending``, ``session``: numbered writes.
- ``fences``: what a write carries. ``grants`` and ``scope`` have the claims and locks around it,
  and ``lapses`` has those that the process has lost.
- ``attempts``: tries one call on any node until its deadline. ``hedge`` times parallel attempts.
  ``plans`` encodes and sends one.
- ``level``: keeps a request from a cluster that would ignore a part of it.
- ``answer``, ``details``: interpret a node's status.
- ``pool``, ``endpoint``: choose the node and track its cluster. ``cluster_id`` checks that all
  endpoints belong to one cluster. ``told`` records the ids that it has returned.
- ``discovery``: finds the cluster's other nodes in the background.
- ``pipeline``: many calls on one stream. ``stream``: streamed responses.
- ``rpc``, ``http2``, ``h2_client``: gRPC on HTTP/2.
- ``loop``: the one thread that runs all of this. ``task``: coroutines on that thread.
- ``promise``, ``waiting``: how other threads wait for the coroutines.
- ``ending``: cleanup at close and at exit.
- ``arguments``: errors for wrong types.
- ``deadline``, ``boottime``: clocks. ``life``: how long a lease or a right to create lasts.
- ``credential``, ``tls``: secured clusters.

The package implements gRPC itself, on the h2 library, because grpcio cannot be used on both sides
of a fork. It also runs its own coroutines: threads, asyncio and Twisted all wait for the same
``async def`` code, so that code cannot belong to any of their loops.
"""
