/* Preloaded into a node, so that a test can slow its reads from disk and its DNS lookups without root.
 * KVDB_TEST_DELAYS names a file with a `struct delay` for each. It is mapped, so that a change is seen at once.
 * The host name `ADDRESS.test` resolves to that address, without any traffic. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { READS, LOOKUPS, KINDS };
static volatile struct delay {
    uint64_t microseconds, count;
} *delays;

/* Aborts on an error, because a test could otherwise pass without its fault. */
__attribute__((constructor)) static void configure(void) {
    const char *path = getenv("KVDB_TEST_DELAYS");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    delays = mmap(NULL, KINDS * sizeof *delays, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (delays == MAP_FAILED) abort();
    close(file);
}

static void wait_for(int kind) {
    uint64_t microseconds = delays ? delays[kind].microseconds : 0;
    if (microseconds == 0) return;
    __sync_fetch_and_add(&delays[kind].count, 1);
    /* By default the kernel may add 50 µs, which is half of a fast disk's time. */
    prctl(PR_SET_TIMERSLACK, 1);
    usleep(microseconds);
}

ssize_t pread64(int file, void *buffer, size_t size, off64_t offset) {
    wait_for(READS);
    return syscall(SYS_pread64, file, buffer, size, offset);
}

ssize_t pread(int file, void *buffer, size_t size, off_t offset) { return pread64(file, buffer, size, offset); }

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    const char *suffix = host ? strstr(host, ".test") : NULL;
    if (!suffix) return real(host, service, hints, found);
    wait_for(LOOKUPS);
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    return real(strndupa(host, suffix - host), service, &numeric, found);
}
