"""Carries out the steps that ``rules/`` chooses. Each returns the outcome that ends the run, or None."""
