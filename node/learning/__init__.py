"""Local SGD on a model that is one flat vector. What is learned comes from `node.workloads` or the user."""
