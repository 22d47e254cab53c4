/* For LD_PRELOAD: delays each sync, and reports those of the main thread on standard error. */
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (syscall(SYS_gettid) == getpid() && readlink(link, path, sizeof path - 1) > 0)
        fprintf(stderr, "sync in the main thread: %s\n", path);
    usleep(20000);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
