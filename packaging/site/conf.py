"""Sphinx's settings for the site. sources.py prepares its pages."""

import gc

# The trees of all pages live to the end, so searching them for garbage only costs time.
gc.disable()

project = "etcd-py"
extensions = ["myst_parser"]
myst_heading_anchors = 4
myst_enable_extensions = ["attrs_inline"]
# It would turn the two hyphens of a flag into a dash.
smartquotes = False
# Examples have placeholders, and some are in languages that Pygments does not know.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
html_title = "etcd-py manual"
templates_path = ["own"]
html_static_path = ["own/site.css", "own/search.js"]
exclude_patterns = ["own"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_use_index = False
