"""Local SGD on a model that is one flat vector. What is learned comes from `node.workloads` or the user."""

from protocol.components.moved_modules import keep_former_imports

keep_former_imports(__name__)  # copies of components in stored runs import workloads from here
