"""What the commands of a run across sites do: issue invitations, and check the folders of sites."""
