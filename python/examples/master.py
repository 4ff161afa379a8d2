"""A master that does numbered units of work while it owns the change source `counter`.

After `holdfast up`, run `python master.py NAME` in several terminals, each with another name; the
Rust example can join them. Stop, kill or suspend the owner, or run
`holdfast changesource move counter NAME`: another master goes on with the next unit.
"""

import argparse
import signal

from holdfast.client import Client, Turn


def count(turn: Turn, name: str, pause: float) -> None:
    """One fenced write records a unit and its result, so each unit counts exactly once."""
    counter = turn.state.object("counter", "Example")
    unit, _ = counter.get("last", (0, ""))
    while not turn.wait_stopping(pause):
        unit += 1
        counter.set("last", (unit, name))
        print(f"unit {unit}", flush=True)
    print("stopped", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("pause_ms", nargs="?", type=int, default=1_000)
    parser.add_argument("ttl_ms", nargs="?", type=int, default=10_000)
    args = parser.parse_args()
    with Client() as client:
        standby = client.standby("counter", args.name, ttl=args.ttl_ms / 1000)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: standby.stop())
        print("standing by", flush=True)
        standby.run(lambda turn: count(turn, args.name, args.pause_ms / 1000))
