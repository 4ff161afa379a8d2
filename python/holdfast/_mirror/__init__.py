"""A mirror's values (``copy``), and the coroutines that keep them current (``keeper``)."""
