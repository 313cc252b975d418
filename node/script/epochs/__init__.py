"""`peer.epochs`: a loop over epochs that continues where all devices were stopped."""
