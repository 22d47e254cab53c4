{% for depth, words, kind in rows %}
{% if kind == "open" %}

{% endif %}
{% for _ in range(depth) %}    {% endfor %}
{%- for word in words %}{% if not loop.first %} {% endif %}{{ word }}{% endfor %}
{%- if kind == "open" %} {% raw %}{{% endraw %}{% elif kind == "close" %}}{% elif kind == "simple" %};{% endif +%}
{% endfor %}
