"""``python -m etcd_agent.cli``, which the tests of plugins run."""

from etcd_agent.cli.main import main

if __name__ == "__main__":
    main()
