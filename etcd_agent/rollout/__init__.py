"""Takes a change through the hosts of a group in stages. Begin with DESIGN.md in this folder."""
