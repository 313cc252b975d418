"""Building blocks of the built-in language models and rewards, for custom components.

Run folders keep copies of such components, so these names stay when their modules move.
"""

from node.learning.model.flat_model import initialise_
from node.workloads.language.deepseek import SIZES, Cache, DeepSeek, Positions, Size
from node.workloads.language.rewards import last_number

__all__ = ["SIZES", "Cache", "DeepSeek", "Positions", "Size", "initialise_", "last_number"]
