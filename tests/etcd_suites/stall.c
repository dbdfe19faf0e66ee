// A library for LD_PRELOAD. It blocks each fsync while the file that the variable STALL_FILE names exists.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

static int call_after_stall(const char *function, int descriptor) {
    while (access(getenv("STALL_FILE"), F_OK) == 0) {
        usleep(50 * 1000);
    }
    int (*original)(int) = dlsym(RTLD_NEXT, function);
    return original(descriptor);
}

int fsync(int descriptor) { return call_after_stall("fsync", descriptor); }

int fdatasync(int descriptor) { return call_after_stall("fdatasync", descriptor); }
