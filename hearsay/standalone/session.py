"""Prepares a device for a run without a coordinator."""

import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from hearsay.standalone.mesh import Contact, Mesh
from hearsay.standalone.past import Past
from hearsay.standalone.presence_thread import PresenceThread
from hearsay.standalone.site_log import SiteLog
from hearsay.standalone.starts import StartPlanner
from hearsay.standalone.supervisor import Standalone
from node.host.process_info import ProcessInfo
from node.host.site_folder import SiteFolder
from node.host.site_lock import serving_run
from node.lifecycle.connecting import Session
from node.site.admission import Admission
from node.site.gate import Gate
from node.transport.zmq import create_context
from protocol.data.schema import Schema
from protocol.data.stored import StoredData, read_schema
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import files_read
from protocol.experiment.sections.learning import DECODING_VERSION
from protocol.experiment.standalone import require_standalone
from protocol.host.network.keys import KeyPair
from protocol.stored.fixed_schema import fixed_schema
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.presence import Introduction

Directory: TypeAlias = Callable[[Contact], Mapping[int, Contact]]
"""Takes this device's contact once its port is bound, and returns those of its neighbours, or of all."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    """What a device needs to take part in a run without a coordinator."""

    experiment: Experiment
    run_id: str
    """The same on all devices."""
    device: int
    key: KeyPair | None
    """Proves on control links who this device is; None: no connection is encrypted or authenticated."""
    directory: Directory
    place: ProcessInfo
    """Address of this host, port for frames, site folder, and folder of custom components."""
    control_port: int = 0
    """0: any."""
    relay: str = ""
    schema: Schema | None = None
    """How devices encode data of their own."""
    revoked: Callable[[], Collection[int]] = tuple
    """Returns the devices that are no longer admitted; is called about once a second."""
    wait_wall_s: float | None = None
    """Deadline of the start; None: `runtime.join_wall_s`."""
    on_ready: Callable[[Introduction], None] = lambda _: None
    """Is called before the device connects to its neighbours; it may raise BadInput."""
    terminated: threading.Event = field(default_factory=threading.Event)
    """Is set from outside when the device should leave."""


@contextmanager
def open_session(setup: Setup) -> Iterator[Session[Standalone]]:
    """Open the control port and the site's log; raises BadInput, as for settings that need a coordinator."""
    experiment, device = setup.experiment, setup.device
    require_standalone(experiment)
    welcome = Welcome(
        run_id=setup.run_id,
        correction_epoch=0,
        device=device,
        incarnation=0,
        experiment=experiment,
        run_dir="",
        folder_id="none",
        gpu="seen" if experiment.may_use_gpus else None,
        relay=setup.relay,
        written_paths={key: str(file) for key, file in files_read(experiment).items()},  # those of this host
    )
    site = SiteFolder.create(welcome, setup.place.folder)
    folder = site.path.absolute()
    past, place = Past.read(site), replace(setup.place, folder=folder)
    policy = place.policy
    if policy or place.is_site:  # planning reads files, and imports a custom graph
        Admission.of(policy, welcome, experiment, folder, has_coordinator=False).check_terms()
    planner = StartPlanner.of(experiment, device)
    welcome = welcome.model_copy(update={"incarnation": past.num_processes, "run_dir": str(folder)})
    schema = setup.schema or (read_schema(folder) if past.num_processes else None)
    if schema and schema.decoding_version < DECODING_VERSION and experiment.data.kind == "table":
        before = StoredData(is_local=bool(setup.schema), fingerprints=(), encoding=schema)
        welcome = welcome.model_copy(update={"data_before": before})
    is_fixed = experiment.model.start_from or experiment.data.schema_from or setup.schema
    if is_fixed and experiment.data.kind == "table":
        welcome = welcome.model_copy(update={"start_schema": schema or fixed_schema(experiment)})
    with ExitStack() as stack:
        stack.enter_context(serving_run(folder if place.is_site else None, welcome.run_id))
        log = stack.enter_context(SiteLog.open(folder, welcome, is_site=place.is_site))
        mesh = stack.enter_context(
            Mesh.open(
                device,
                setup.key,
                setup.place,
                setup.control_port,
                setup.relay,
                experiment.runtime.keepalive_wall_s,
            )
        )
        contacts = setup.directory(mesh.contact)
        context = stack.enter_context(create_context())
        supervisor = Standalone(
            welcome=welcome,
            planner=planner,
            links=planner.links(contacts),
            thread=stack.enter_context(PresenceThread.open(context, mesh, contacts, setup.revoked)),
            log=log,
            has_key=setup.key is not None,
            schema=setup.schema,
            past=past,
            is_site=place.is_site,
            wait_wall_s=setup.wait_wall_s,
            terminated=setup.terminated,
            on_ready=setup.on_ready,
        )
        yield Session(supervisor, welcome, context, place, supervisor.thread.bell, gate=Gate(policy))
