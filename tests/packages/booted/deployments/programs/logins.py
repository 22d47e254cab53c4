"""Logs in with the agent's DSN for each request, as PHP does, and records the user as `login`."""

import subprocess

from records import poll

SCRIPT = '. /etc/app/database.env && exec psql "$DATABASE_URL" -Atc "select user"'
poll("login", lambda: subprocess.check_output(["sh", "-c", SCRIPT], text=True).strip(), 0.5)
