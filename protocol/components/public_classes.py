"""The public classes that stored objects refer to, by names that survive a move of their modules."""

FIRST_MODULES = {
    "AnalogBlock": "protocol.radio.transceiver",
    "BadInput": "protocol.errors",
    "ChannelState": "protocol.link.channel_state",
    "Correction": "node.aggregation.correction",
    "Dataset": "protocol.dataset",
    "Decision": "protocol.policy.decision",
    "LinkQuality": "protocol.link.channel_state",
    "MessageSpec": "node.aggregation.methods.method",
    "Method": "node.aggregation.methods.method",
    "NumberFormat": "protocol.wire.codecs.number_format",
    "RoundState": "protocol.policy.state",
    "RunError": "protocol.errors",
    "Samples": "node.learning.task",
    "Task": "node.learning.task",
}
"""Name in `hearsay` -> its first module from release 0.4 on. Never update an entry: the pickles of that
release and the hashes of all objects contain it."""
