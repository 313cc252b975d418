"""An error before a script's first step ends the run as it would in a call of the peer."""

import pytest
import torch

from node.control.control import RunAborted
from node.script.first_step import FirstStep
from protocol.errors import BadInput


@pytest.mark.parametrize("error", [BadInput("refused here"), RunAborted("refused at another device")])
def test_error_is_passed_to_the_peer(error):
    def fail():
        raise error

    model, left = torch.nn.Linear(1, 1), []
    watch = FirstStep(model, fail, left.append)
    try:
        model(torch.ones(1)).backward()
        torch.optim.SGD(model.parameters(), lr=0.1).step()
    finally:
        watch.remove()
    assert left == [error]
