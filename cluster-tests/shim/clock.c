/* A wall clock that only a test can move, preloaded into a node: CLOCK_MONOTONIC plus the nanoseconds in two files.
 * KVDB_CLOCK_EPOCH is shared by all nodes and set by the first, so a step of the host's clock reaches none of them.
 * KVDB_CLOCK is the node's offset. It is mapped, so that a change is seen at once. A second number in that file is the
 * time of simulated suspensions, which this clock and CLOCK_BOOTTIME include. Other clocks are not touched. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *offset;
static int64_t *epoch;

static int64_t *map(const char *variable) {
    const char *path = getenv(variable);
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) return NULL;
    void *mapped = mmap(NULL, 2 * sizeof(int64_t), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    return mapped == MAP_FAILED ? NULL : mapped;
}

static int64_t nanoseconds(clockid_t clock) {
    struct timespec now = {0};
    syscall(SYS_clock_gettime, clock, &now);
    return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

__attribute__((constructor)) static void open_files(void) {
    epoch = map("KVDB_CLOCK_EPOCH");
    if (!epoch) return;
    __sync_bool_compare_and_swap(epoch, 0, nanoseconds(CLOCK_REALTIME) - nanoseconds(CLOCK_MONOTONIC));
    offset = map("KVDB_CLOCK");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if ((clock != CLOCK_REALTIME && clock != CLOCK_BOOTTIME) || !offset) return syscall(SYS_clock_gettime, clock, now);
    int64_t at = nanoseconds(CLOCK_MONOTONIC) + offset[1] + (clock == CLOCK_REALTIME ? *epoch + offset[0] : 0);
    now->tv_sec = at / INT64_C(1000000000);
    now->tv_nsec = at % INT64_C(1000000000);
    return 0;
}
