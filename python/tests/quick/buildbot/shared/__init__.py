"""The services and the fail-over of masters that share a database, in one process."""
