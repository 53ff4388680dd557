/* An hour passes for a program that this is loaded into (LD_PRELOAD), once the file exists that AN_HOUR_LATER names.
   Finished jobs leave the state after a node has run for an hour. Nobody who records a release should wait that long.
   If the file contains a number, that many seconds pass instead.

   WALL_CLOCK_OFFSET adds that many seconds to the time of day. Servers show usage only for 400 days. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long seconds_in(const char *path) {
    char text[16] = "";
    int file = open(path, O_RDONLY | O_CLOEXEC);
    long seconds = read(file, text, sizeof text - 1) > 0 ? atol(text) : 0;
    close(file);
    return seconds ? seconds : 3700;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    const char *hour = getenv("AN_HOUR_LATER"), *offset = getenv("WALL_CLOCK_OFFSET");
    if (!failed && clock == CLOCK_MONOTONIC && hour && access(hour, F_OK) == 0)
        now->tv_sec += seconds_in(hour);
    if (!failed && clock == CLOCK_REALTIME && offset)
        now->tv_sec += atol(offset);
    return failed;
}
