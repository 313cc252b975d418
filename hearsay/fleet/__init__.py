"""What the commands of a run across sites do: invite, join, relay, approve, and check the health of sites."""
