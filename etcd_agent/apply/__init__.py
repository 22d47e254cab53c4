"""Brings rendered files into force on this host: plan, check, replace, reload, and roll back."""

__path__.append(f"{__path__[0]}/compat")
