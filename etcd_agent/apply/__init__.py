"""Brings rendered files into force on this host: plan, check, replace, reload, and roll back."""
