"""Writes the generated parts of the pages in docs/reference from the code: `make reference`.

Names, defaults, limits and signatures come from the code. So do the explanations, where the code has a place
for them: a help text or a docstring. The others are in a file `descriptions.toml` beside the code, and a
generator fails if that file and the code do not have the same names.
"""
