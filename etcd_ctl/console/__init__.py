"""What the console asks a member, answered with the code of the commands (docs/adr/0020-console.md).

A member runs `serving.main` in a process. console/README.md lists the questions.
"""
