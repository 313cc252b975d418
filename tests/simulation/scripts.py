"""Sites whose devices are training loops that call `hearsay.join`."""

import atexit
import signal
import sys
from dataclasses import replace

import torch

import hearsay
import hearsay.peer
import node.script.processes
import node.script.session  # noqa: F401  # these are imported late, and only loaded modules get substitutes
from hearsay.fleet.issuing import invitation_file
from hearsay.sigterm import SigtermWatch
from node.__main__ import exit_code_of
from node.script.device import run_script
from protocol.experiment.files.resolve import parse
from protocol.host.system import set_exit_code
from tests.simulation.coordinated import Sites
from tests.simulation.drawing import draw_coordinated
from tests.simulation.kernel import running
from tests.simulation.plan import SMALL, merged
from tests.simulation.standalone import Standalone
from tests.simulation.system import process


def _handle_sigterm(watch):
    """Stand for a script with its own handler, which ends once the peer has left."""
    signal.signal(signal.SIGTERM, lambda *_: watch.terminated.set())


class ScriptLoop:
    """Turns sites into scripts. A restarted one has no checkpoint, and skips `peer.round` rounds."""

    def __init__(self, plan):
        super().__init__(plan)
        self._at_exit = {}
        settings = merged(SMALL, plan.settings)
        settings["training"] = {"loop": "script", "local_steps": 1} | plan.settings.get("training", {})
        # The default would be checked by counting operations, which a killed process would never stop.
        settings = merged({"device": {"cycles_per_sample": 1e6}}, settings)
        self.loaded = parse(
            {name: one for name, one in settings.items() if name not in ("data", "model", "rounds")},
            source="",
        )
        self.substitutes |= {
            (atexit, "register"): lambda handler: self._at_exit[process()].append(handler),
            set_exit_code: sys.exit,
            (SigtermWatch, "start"): _handle_sigterm,
        }

    def join(self, device):
        handlers = self._at_exit[process()] = []
        code = exit_code_of(lambda: self._train(device), "hearsay")
        for handler in reversed(handlers):
            handler()
        return code

    def _train(self, device):
        generator = torch.Generator().manual_seed(device)
        model, inputs = torch.nn.Linear(40, 3), torch.randn(8, 40, generator=generator)
        for parameter in model.parameters():
            torch.nn.init.normal_(parameter, std=0.1, generator=generator)
        self.truth.clear_tracers_(model.weight)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.05)
        invitation = self.invitation_of(device)
        with hearsay.join(model, optimiser, invitation, folder=self.site_folder(device)) as peer:
            while peer.round < self.experiment.rounds and not peer._is_preempted:
                optimiser.zero_grad()
                loss = (model(inputs) - 1).square().mean()
                loss.backward()
                optimiser.step()
                if peer.step(loss) and self.plan.has_calls and peer.round % 2 == 0:
                    running.thread.compute(self.plan.step_s * self.world.random.random())  # an evaluation
                    peer.mean(10.0**device)
                    peer.average(exact=peer.round % 4 == 0)
        if peer._is_preempted:
            sys.exit(128 + signal.SIGTERM)


class Scripts(ScriptLoop, Sites):
    """Scripts with a coordinator."""

    def __init__(self, plan):
        super().__init__(plan)
        self.substitutes[run_script] = lambda *given: self._admitted.add(process()) or run_script(*given)

    def invitation_of(self, device):
        return invitation_file(self.invitations, device)


class StandaloneScripts(ScriptLoop, Standalone):
    """Scripts without a coordinator."""

    def invitation_of(self, device):
        return self.invitations[device]


def draw_sites(seed):
    """Draw a plan of sites with a coordinator; in every fourth, they are scripts."""
    if seed % 4:
        return draw_coordinated(seed, "sites")
    return replace(draw_coordinated(seed, "sites"), mode="scripts")
