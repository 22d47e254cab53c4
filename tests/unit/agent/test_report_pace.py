"""A write that changes no file is reported at once, unless a program keeps making such writes."""

from etcd_agent.fleet.report_pace import ReportPacer


def test_only_the_first_idle_writes_of_a_row_are_reported_at_once():
    pacer, written, reported = ReportPacer(is_in_group=False), None, []
    for revision, now in enumerate([*range(9), 100], 1):
        pacer.changed({"state": "APPLIED", "error": "", "hash": "same", "revision": revision}, now)
        pacer.saw_keys(revision, now, is_urgent=False)
        if document := pacer.due(written, now, is_refresh=False):
            written = document
            pacer.wrote(document)
            reported.append(revision)
    assert reported == [1, 2, 3, 4, 5, 6, 10]
