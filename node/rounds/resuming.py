"""Continues the rounds of a device after an interruption, or after it was lost to its run."""

from node.rounds.averager import Averager
from node.rounds.features.feature import Resumption
from protocol.host.storage.run_files import device_of_checkpoint
from protocol.wire.messages.from_coordinator import Resume


def resume_rounds(averager: Averager, start: Resume) -> int:
    """Prepare an interrupted device to continue training, and return the number of its next round.

    The device catches up with the simulated clock. A device that rejoins also receives a neighbour's model.
    """
    membership, model = averager.membership, averager.model
    meter, sources = averager.radio.meter, averager.radio.sources
    round_, faults_from, recorded_j = start.rounds, start.faults_from, meter.spent_j
    if start.parameters:
        meter.catch_up(start.air_s, start.spent_j)
        sources.add_donor(device_of_checkpoint(start.parameters))
    if start.joins:
        header = membership.receive_parameters_(model.whole(), is_awaited=not start.anew)
        model.accept_whole_()
        sources.add_donor(header.sender)
        meter.catch_up(header.air_s, start.spent_j)
        round_ = max(round_, header.round)
        faults_from = min(faults_from, round_ + 1)
        averager.collective.reducer.joined_round = round_
    for feature in averager.features:
        feature.resume(Resumption(round_, faults_from, meter.spent_j - recorded_j))
    if start.anew or start.joins:
        membership.join(round_)
    membership.donate_to(start.donates_to)
    return round_
