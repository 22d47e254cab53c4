"""What only the elected agent of a group runs: ``rules/`` decides, and ``driver.py`` reads and writes."""
