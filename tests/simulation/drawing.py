"""Draws the plan of a seed."""

from dataclasses import replace
from math import inf
from random import Random

from tests.simulation.plan import ALL, COORDINATOR, Fault, Plan, merged

METHODS = (
    {},
    {"aggregation": {"correction": "exact_diffusion"}, "rounds": 16},
    {"aggregation": {"correction": "exact_diffusion"}, "rounds": 16},
    {"aggregation": {"method": "gradient_tracking"}, "rounds": 16},
    {"aggregation": {"staleness_rounds": 2}},
    {"aggregation": {"kind": "tree", "epoch_rounds": 3}},
    {"aggregation": {"kind": "server"}, "graph": {"kind": "star"}},
    {"aggregation": {"kind": "server", "correction": "scaffold"}, "graph": {"kind": "star"}},
    {"codec": {"kind": "rotated"}},
    {"aggregation": {"correction": "none"}},
)
SERVERS = (
    {},
    {},
    {"aggregation": {"participation": 0.67}},
    {"aggregation": {"server_trains": False}},
    {"aggregation": {"correction": "outer"}},
    {"aggregation": {"correction": "scaffold"}},
    {"training": {"proximal": 0.1}},
    {"training": {"device_weights": "samples"}},
    {"codec": {"kind": "rotated"}},
)
"""Variants of a server that need not wait."""
KINDS = {
    "local": ("kill", "kill", "kill", "terminate", "pause", "pause", "full_disk"),
    "sites": ("kill", "kill", "terminate", "power_off", "pause", "partition", "partition", "full_disk"),
}
TIMED_STEPS = 6
DURATIONS_S = (0.2, 1.0, 3.0, 6.0, 15.0)
"""On both sides of the timeouts of neighbours, coordinator, TCP and outages."""


def draw_coordinated(seed, mode, methods=METHODS):
    random = Random(seed)  # noqa: S311
    settings = merged({"devices": random.choice((2, 3, 3, 4)), "rounds": 8}, random.choice(methods))
    runtime, devices = {}, range(settings["devices"])
    step_s = random.choice((0.05, 0.4, 0.8))
    faults, round_ = [], random.randrange(-1, 8)
    for _ in range(random.choice((1, 2, 2, 3))):
        kind = random.choice(KINDS[mode])
        target = COORDINATOR if random.random() < 0.3 else random.choice(devices)
        if kind in ("kill", "power_off") and random.random() < 0.1:
            target = ALL
        may_last = target in devices and kind in ("kill", "terminate", "power_off")
        lasts_s = random.choice(DURATIONS_S + (inf,) * may_last) * random.uniform(0.7, 1.3)
        others = [one for one in (*devices, COORDINATOR) if one != target and random.random() < 0.4]
        others = tuple(others) if kind == "partition" else ()
        delay_s = random.uniform(0, 1.3 * step_s)
        faults.append(Fault(kind, target, round_, round(lasts_s, 2), round(delay_s, 3), others))
        round_ = min(round_ + random.choice((0, 0, 1, 2, 4)), settings["rounds"] - 1)
    if mode == "local" and random.random() < 0.3:
        runtime["restarts"] = 0
    if mode == "local" and len(devices) == 4 and random.random() < 0.3:
        settings["resources"], step_s = {"devices_per_process": 2}, step_s / 2
    if mode == "sites" and random.random() < 0.25:
        runtime["site_files"] = "local"
    has_server = settings.get("aggregation", {}).get("kind") == "server"
    if mode == "sites" and len(devices) > 2 and not has_server and random.random() < 0.25:
        runtime["start_devices"] = len(devices) - 1
        faults.append(Fault("late", random.choice(devices), random.randrange(6)))
    settings |= {"runtime": runtime} if runtime else {}
    goes_back = mode == "local" and random.random() < 0.3
    return Plan(mode, tuple(faults), settings, step_s, seed, goes_back=goes_back)


def with_impatient_server(plan):
    """Replace the method by a server with late clients, a wall-clock deadline, or both.

    It has its own random stream, so the faults stay.
    """
    random = Random(f"impatient {plan.seed}")  # noqa: S311
    settings = {key: one for key, one in plan.settings.items() if key not in ("aggregation", "codec")}
    settings = merged(settings, {"aggregation": {"kind": "server"}, "graph": {"kind": "star"}})
    variants = [one for one in SERVERS if plan.mode != "scripts" or "training" not in one]
    settings = merged(settings, random.choice(variants))
    num_devices, runtime, slow_s = settings["devices"], {"start_devices": 0}, {}
    faults = [fault for fault in plan.faults if fault.kind != "late"]
    is_late, has_deadline = random.choice(((True, False), (False, True), (True, True)))
    if is_late and num_devices > 2:
        runtime["start_devices"] = num_devices - 1
        if plan.mode != "local":  # there, the device that loads last is late
            device = random.randrange(num_devices)
            late = Fault("late", device, random.randrange(6)) if device else Fault("late", 0, -1, delay_s=3)
            faults.append(late)
    if has_deadline or num_devices == 2:
        runtime["round_deadline_wall_s"] = deadline_s = random.choice((0.5, 1.0, 3.0))
        if "resources" not in settings and random.random() < 0.6:  # it would hold up its worker
            slow_s[random.randrange(1, num_devices)] = (plan.step_s + deadline_s) * random.choice((1, 2, 4))
    return replace(plan, faults=tuple(faults), settings=merged(settings, {"runtime": runtime}), slow_s=slow_s)


def with_sleeping_clients(plan):
    """Replace the method by a server that samples few clients, which run in workers.

    It has its own random stream, so the faults stay; they now hit whole workers.
    """
    random = Random(f"sleeping {plan.seed}")  # noqa: S311
    settings = {key: one for key, one in plan.settings.items() if key not in ("aggregation", "codec")}
    settings = merged(settings, random.choice(SERVERS))
    sampled = {
        "devices": 7,
        "rounds": 14,
        "data": {"num_features": 50},
        "aggregation": {"kind": "server", "participation": random.choice((0.15, 0.3))},
        "graph": {"kind": "star"},
        "resources": {"devices_per_process": random.choice((2, 3, 7))},
    }
    if not plan.goes_back:  # a [[fault]] would keep the clients awake
        sampled["runtime"] = {"clock": "wall"}
    return replace(plan, settings=merged(settings, sampled), step_s=plan.step_s / 2)


def with_timed_rounds(plan):
    """Let a slow device end its local steps by time, unless the method needs equally many on all devices."""
    aggregation = plan.settings.get("aggregation", {})
    if aggregation.get("correction") == "exact_diffusion" or "method" in aggregation:
        return plan
    training = {"local_steps": TIMED_STEPS, "local_wall_s": plan.step_s}
    slow_s = plan.slow_s or {plan.seed % plan.settings["devices"]: 3 * plan.step_s}
    return replace(plan, settings=merged(plan.settings, {"training": training}), slow_s=slow_s)


def with_buckets(plan):
    """Exchange the model in eight buckets, unless its codec needs whole frames."""
    tiny = {"codec": {"packet_bytes": 64}, "transport": {"bucket_bytes": 64}}
    return replace(plan, settings=merged(plan.settings, tiny)) if plan.is_traced else plan


def with_calls(plan):
    """End the run with an exact average, and let scripts make collective calls."""
    return replace(
        plan, settings=merged(plan.settings, {"aggregation": {"final_average": True}}), has_calls=True
    )


def with_service_fault(plan):
    """Add a fault of unattended sites. It has its own random stream, so the rest of the plan stays."""
    random = Random(f"service {plan.seed}")  # noqa: S311
    faults, device = [], random.randrange(plan.settings["devices"])
    kinds = ["proxy_error", "wrong_mtu", "copy", *["typo"] * (plan.mode == "sites")]
    if plan.mode != "local":
        kind = random.choice(kinds)
        may_hit_coordinator = kind != "copy" and plan.mode != "standalone"
        target = COORDINATOR if may_hit_coordinator and random.random() < 0.5 else device
        faults.append(Fault(kind, target, random.randrange(6), random.choice(DURATIONS_S[1:])))
    servers = [0] * (plan.settings.get("aggregation", {}).get("kind") == "server")
    for one in plan.faults:  # nothing can replace the checkpoint of a server, or those of all devices
        if one.kind in ("kill", "power_off") and one.target in (device, ALL) and device not in servers:
            faults.append(Fault("damage", device, one.round, delay_s=one.delay_s))
    return replace(plan, faults=(*plan.faults, *faults))
