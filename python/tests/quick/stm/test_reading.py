"""How reads of variables travel."""

from __future__ import annotations

from holdfast._engine.pipeline import Pipeline
from holdfast._wire import calls
from holdfast.stm.commit import VALUE_BYTES_MAX


# Together, the values are more than a node answers in the pipeline.
def test_only_a_read_of_one_variable_is_pipelined(store, monkeypatch):
    store, value, piped, call = store.with_budget(60), bytes(VALUE_BYTES_MAX), [], Pipeline.call
    store.transact(lambda transaction: [transaction.put(key, value) for key in range(5)])

    def noted(pipeline, path, *more):
        piped.append(path)
        return call(pipeline, path, *more)

    monkeypatch.setattr(Pipeline, "call", noted)
    assert store.read(*range(5)).values() == dict.fromkeys(range(5), value)
    assert calls.GET_VARIABLES.path not in piped
    assert store.read(0).values() == {0: value}
    assert calls.GET_VARIABLES.path in piped
