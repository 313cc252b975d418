"""End times of aggregations."""

from coordinator.schedule.pricing import timing


def test_tree_takes_as_long_with_its_levels_split(planned, monkeypatch):
    settings = ("devices=9", "graph.kind=complete", "radio.cast=unicast", "aggregation.kind=tree")
    whole = planned(*settings).aggregation
    monkeypatch.setattr(timing, "_MAX_AWAITED", 1)
    assert planned(*settings).aggregation == whole
