"""`python -m etcd_ctl`."""

from etcd_ctl import main

if __name__ == "__main__":
    main()
