/* Preloaded into a node on loopback, so that a test can slow its disk and its links without root.
 * KVDB_TEST_SYNC_DELAY names a file with the milliseconds that each sync waits. It is mapped, so that a change also
 * reaches the syncs that are waiting. KVDB_TEST_SOURCE is the address by which the relay recognizes the node. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile uint64_t *delay;
static struct sockaddr_in source = {.sin_family = AF_INET};

/* Aborts on an error, because a test could otherwise pass without its fault. */
__attribute__((constructor)) static void configure(void) {
    const char *path = getenv("KVDB_TEST_SYNC_DELAY"), *address = getenv("KVDB_TEST_SOURCE");
    if (!path || !address || inet_pton(AF_INET, address, &source.sin_addr) != 1) abort();
    int file = open(path, O_RDONLY | O_CLOEXEC);
    delay = mmap(NULL, sizeof *delay, PROT_READ, MAP_SHARED, file, 0);
    if (delay == MAP_FAILED) abort();
    close(file);
}

static uint64_t milliseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * UINT64_C(1000) + now.tv_nsec / 1000000;
}

static int delayed(long call, int file) {
    for (uint64_t start = milliseconds(); milliseconds() - start < *delay;) usleep(2000);
    return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }

int fdatasync(int file) { return delayed(SYS_fdatasync, file); }

int connect(int socket, const struct sockaddr *to, socklen_t length) {
    if (to->sa_family == AF_INET) {
        /* On loopback, the kernel would queue megabytes. On a real slow link, it keeps the send buffer small. */
        int unsent_max = 16 << 10;
        setsockopt(socket, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent_max, sizeof unsent_max);
        if (bind(socket, (const struct sockaddr *)&source, sizeof source) < 0) return -1;
    }
    return syscall(SYS_connect, socket, to, length);
}
