"""Runs seeded fault plans in one process; see docs/developers/fault-simulation.md."""

# ruff: noqa: T201

import argparse
import sys
import traceback
from time import process_time

from protocol.host.garbage import freeze_objects
from tests.simulation.accidents import draw_accidents, simulate_accidents
from tests.simulation.drawing import with_calls, with_service_fault
from tests.simulation.interruptions import draw_interruption
from tests.simulation.invariants import applied
from tests.simulation.runner import FLEETS, draw, draw_sleeping, simulate


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--plans", type=int, default=100, help="number of seeds (default: %(default)s)")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--mode", choices=FLEETS, nargs="+", default=FLEETS, help="skip the other plans")
    parser.add_argument("--service", action="store_true", help="add faults of unattended sites to each plan")
    parser.add_argument("--calls", action="store_true", help="add collective calls and a final average")
    parser.add_argument("--impatient", action="store_true", help="use only servers that need not wait")
    parser.add_argument("--interruptions", action="store_true", help="stop all devices, or the server")
    parser.add_argument("--sleeping", action="store_true", help="use only sampled clients in workers")
    parser.add_argument("--accidents", action="store_true", help="compare bits with undisturbed simulations")
    parser.add_argument("--stop", action="store_true", help="stop at the first failure")
    parser.add_argument("--verbose", action="store_true", help="print the transcript of each plan")
    args = parser.parse_args(arguments)
    began_s, num_plans, num_failed = process_time(), 0, 0

    def report():
        print(f"{num_plans} plans, {num_failed} failed, {process_time() - began_s:.0f} CPU s", dict(applied))

    for seed in range(args.first_seed, args.first_seed + args.plans):
        plan = draw_interruption(seed) if args.interruptions else draw(seed, is_impatient=args.impatient)
        plan = draw_sleeping(seed) if args.sleeping else plan
        plan = draw_accidents(seed) if args.accidents else plan
        if plan.mode not in args.mode or (args.impatient and plan.mode == "standalone"):
            continue
        num_plans += 1
        plan = with_service_fault(plan) if args.service else plan
        plan = with_calls(plan) if args.calls else plan
        try:
            with (simulate_accidents if args.accidents else simulate)(plan) as fleet:
                if args.verbose:
                    print(f"{fleet.world.transcript}\n{plan}\nevent log: {fleet.digest()}")
        except Exception as error:  # noqa: BLE001  # the other plans still run
            num_failed += 1
            if args.verbose:
                traceback.print_exc(file=sys.stdout)
            print(f"seed {seed}: {traceback.format_exception_only(error)[0].splitlines()[0]}\n  {plan}")
            options = "--plans 1 --verbose" + " --service" * args.service + " --calls" * args.calls
            options += " --impatient" * args.impatient + " --interruptions" * args.interruptions
            options += " --sleeping" * args.sleeping + " --accidents" * args.accidents
            print(f"  replay: {parser.prog} --first-seed {seed} {options}")
            if args.stop:
                break
        if num_plans % 250 == 0 and num_plans < args.plans:
            report()
    report()
    return int(num_failed > 0)


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    freeze_objects()  # collections would walk through all objects of torch
    sys.exit(main())
