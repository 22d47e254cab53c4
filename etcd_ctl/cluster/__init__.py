"""The commands on members: their state, their maintenance, and changes of the membership."""
