"""An invitation is found in the text of a mail, and only a whole one."""

import random
import textwrap

import pytest

from etcd_fleet.setup import SetupError
from etcd_fleet.setup.invitation import Invitation, Kind, decode


def invitation_of(seeded):
    secret = seeded.randbytes(seeded.randrange(8, 40)).hex()
    return Invitation(Kind.OPERATOR, "ann", ["https://m1:2379"], "CA", secret, secret[::-1])


@pytest.mark.parametrize("quote", ["", "> ", ">> "])
def test_an_invitation_within_a_mail(quote):
    seeded = random.Random(1)
    for _ in range(200):
        invitation = invitation_of(seeded)
        lines = textwrap.wrap(invitation.encode(), seeded.randrange(10, 200))
        after = seeded.choice(["", "A", "Yours", "Best regards,", "-- ", "Grüße", "=+/"])
        mail = "".join(f"{quote}{line}\r\n" for line in ("Hello,", *lines, "", after))
        assert decode(mail.encode(), Kind.OPERATOR) == invitation
        del lines[seeded.randrange(len(lines) - 1) if len(lines) > 1 else 0]
        with pytest.raises(SetupError, match=r"truncated or damaged|not an invitation"):
            decode("\n".join(("Hello,", *lines, after)).encode(), Kind.OPERATOR)


def test_two_invitations_are_refused():
    text = "\n".join(invitation_of(random.Random(seed)).encode() for seed in (1, 2))
    with pytest.raises(SetupError, match="has 2 invitations"):
        decode(text.encode(), Kind.OPERATOR)
