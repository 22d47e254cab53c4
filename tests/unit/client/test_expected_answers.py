"""The file of expected answers: what is written is read, and anything else is refused by its line."""

import random

import pytest

from etcd_common.expected_answers import parse


@pytest.mark.parametrize("seed", range(20))
def test_each_line_returns_with_its_url_in_the_usual_form(seed):
    choice, lines, wanted = random.Random(seed), ["# a comment", ""], []
    for _ in range(10):
        scheme, usual_port = choice.choice([("http", 80), ("https", 443)])
        host, port = choice.choice(["Shop.test", "10.0.0.1", "[::1]"]), choice.choice([0, usual_port, 8080])
        path = choice.choice(["", "/", "/a%20b/?c=d", "/old/*"])
        answer, word = choice.choice(["200", "410", "none", "loop"]), choice.choice(["", "other-site"])
        end = choice.choice(["", " # why", "\r"])
        lines.append(f" {scheme}://{host}{f':{port}' * bool(port)}{path}\t{answer}  {word}{end}")
        url = f"{scheme}://{host.lower()}{':8080' * (port == 8080)}{path or '/'}"
        wanted.append((len(lines), url, answer, word))
    found = parse("\n".join(lines).encode("utf-8-sig"))
    assert [(each.number, each.url, each.answer, each.word) for each in found] == wanted


@pytest.mark.parametrize("seed", range(20))
def test_a_damaged_line_is_read_or_refused_by_its_number(seed):
    choice, line = random.Random(seed), bytearray(b"https://shop.test:8443/a 404 other-site")
    line[choice.randrange(len(line))] = choice.choice(b"\0\xff :/[*9")
    try:
        result = f"{parse(b'#%c%b' % (10, line))[0].number}: expected a URL"
    except ValueError as error:
        result = str(error)
    assert result.startswith("2: expected a URL")


@pytest.mark.parametrize("line", ["shop.test 200", "http://a/", "http://a:0/ 200", "http://a/ 200 fine"])
def test_a_wrong_line_is_refused(line):
    with pytest.raises(ValueError, match=r"^1: expected a URL, then a status"):
        parse(line.encode())


def test_a_star_covers_the_paths_below_it():
    pattern, plain = parse(b"http://a/old/* 410\nhttp://a/old/ 410")
    assert pattern.covers("http://a/old/b") and not pattern.covers("http://a/older")
    assert plain.covers("http://a/old/") and not plain.covers("http://a/old/b")
