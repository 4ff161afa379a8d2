"""Appends the keys of cli/items to python.log, and keeps its cursor in python.cursor."""

from pathlib import Path

from holdfast import Client

state, cursor, new = Client(deadline=60).state, Path("python.cursor"), Path("python.new")
for batch in state.follow(state.get_object_id("items", "cli"), cursor.read_text()):
    with open("python.log", "a") as log:
        log.writelines(f"{key}\n" for key in batch.values)
    new.write_text(batch.cursor)
    new.replace(cursor)
