// An LD_PRELOAD library that injects disk faults. `failing_disk.py` builds and controls it.
//
// It affects only files under the process's initial working directory, and never standard output.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

enum fault { NONE, FAILS_ONCE, FAILS, STALLS, KILLS, SYNCS_NO_FOLDER };
enum { STALL_MICROSECONDS = 250000 };

// Shared with the controlling process through the memory-mapped file $FAILING_DISK.
static volatile struct {
    int fault;
    int at;             // the 1-based number of the call at which the fault starts
    int counts_appends; // whether to count AOF writes and syncs, which outnumber all other calls
    int calls;
    char faulted_call[240]; // a description of the call at which the fault started
} *plan;
static char folder[PATH_MAX];

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

__attribute__((constructor)) static void read_plan(void) {
    const char *path = getenv("FAILING_DISK");
    int file = path ? open(path, O_RDWR) : -1;
    if (file < 0 || !getcwd(folder, sizeof folder)) return;
    void *shared = mmap(NULL, sizeof *plan, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    plan = shared == MAP_FAILED ? NULL : shared;
    close(file);
}

// Returns whether this call should fail, and sets errno if so.
static bool fails(const char *call, const char *path, bool is_append) {
    if (!plan || plan->fault == NONE) return false;
    if (path[0] == '/' && strncmp(path, folder, strlen(folder))) return false;
    bool counts = !is_append || plan->counts_appends;
    int number = counts ? __sync_add_and_fetch(&plan->calls, 1) : plan->calls;
    bool begins = counts && number == plan->at;
    if (begins) {
        snprintf((char *)plan->faulted_call, sizeof plan->faulted_call, "%s %s", call,
                 path[0] == '/' ? path + strlen(folder) : path);
        if (plan->fault == KILLS) kill(getpid(), SIGKILL);
        if (plan->fault == STALLS) usleep(STALL_MICROSECONDS);
    }
    bool failed = plan->fault == FAILS_ONCE ? begins : plan->fault == FAILS && number >= plan->at;
    if (failed) errno = EIO;
    return failed;
}

static bool fails_for(const char *call, int file) {
    if (!plan || plan->fault == NONE || file <= STDERR_FILENO) return false;
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && path[0] == '/' && fails(call, path, strstr(path, ".incr"));
}

// Simulates a disk filling up: a short write, followed by ENOSPC on the next call.
ssize_t write(int file, const void *bytes, size_t length) {
    static __thread int torn = -1;
    if (torn == file) {
        torn = -1;
        errno = ENOSPC;
        return -1;
    }
    if (!fails_for("write", file)) return REAL(write)(file, bytes, length);
    if (length < 2) return -1;
    torn = file;
    return REAL(write)(file, bytes, length / 2);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t at) {
    return fails_for("pwrite", file) ? -1 : REAL(pwrite64)(file, bytes, length, at);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    return fails("open", path, false) ? -1 : REAL(open64)(path, flags, mode);
}

int fsync(int file) {
    struct stat status;
    if (plan && plan->fault == SYNCS_NO_FOLDER && !fstat(file, &status) && S_ISDIR(status.st_mode)) {
        errno = EINVAL;
        return -1;
    }
    return fails_for("fsync", file) ? -1 : REAL(fsync)(file);
}

int fdatasync(int file) { return fails_for("fdatasync", file) ? -1 : REAL(fdatasync)(file); }
int ftruncate64(int file, off64_t length) { return fails_for("ftruncate", file) ? -1 : REAL(ftruncate64)(file, length); }
int rename(const char *from, const char *to) { return fails("rename", to, false) ? -1 : REAL(rename)(from, to); }
int unlink(const char *path) { return fails("unlink", path, false) ? -1 : REAL(unlink)(path); }
int mkdir(const char *path, mode_t mode) { return fails("mkdir", path, false) ? -1 : REAL(mkdir)(path, mode); }
