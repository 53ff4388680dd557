/* Shifts the time of day of a program that this is loaded into (LD_PRELOAD).
   The file that WALL_CLOCK_OFFSET_FILE names holds the seconds to add, as a 64-bit integer. A write to it takes effect at once. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *offset_seconds;

[[gnu::constructor]] static void map_offset() {
    int file = open(getenv("WALL_CLOCK_OFFSET_FILE"), O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(nullptr, sizeof *offset_seconds, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED)
        abort();
    offset_seconds = mapped;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME && offset_seconds)
        now->tv_sec += *offset_seconds;
    return failed;
}
