"""A plan that a program has pickled with release 0.5 still loads."""

import pickle

import hearsay


def test_a_plan_with_former_modules_and_without_later_fields_loads():
    plan = hearsay.plan({"devices": 3, "rounds": 2, "data": {"kind": "synthetic"}, "model": {"kind": "mlp"}})
    former = plan.model_copy()
    del vars(former)["radio"], vars(former)["clock"]
    pickled = pickle.dumps(former, protocol=2).replace(b"chearsay.planning.", b"ccoordinator.planning.")
    assert b"coordinator.planning.plan\n" in pickled
    assert str(pickle.loads(pickled)) == str(plan)  # noqa: S301
