"""Whether a method converges on a graph: its weights, step sizes and honest neighbours."""
