"""Converts the configurations of confd and consul-template, with their Go templates (decision 13)."""
