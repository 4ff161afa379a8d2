"""What ``standby=True`` needs in both layouts.

Each master loads the whole configuration. *Gates* hold back what only the active master may do:
:mod:`.ports`, :mod:`.workers`, :mod:`.services`, :mod:`.builds` and :mod:`.locks`. A layout decides
when they open, and stores the :mod:`.traces` of running builds.
"""
