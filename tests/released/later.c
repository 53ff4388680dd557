/* An hour passes for a program that this is loaded into (LD_PRELOAD), once the file exists that AN_HOUR_LATER names.
   Finished jobs leave the state after a node has run for an hour. Nobody who records a release should wait that long.

   WALL_CLOCK_OFFSET adds that many seconds to the time of day. Servers show usage only for 400 days. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    const char *hour = getenv("AN_HOUR_LATER"), *offset = getenv("WALL_CLOCK_OFFSET");
    if (!failed && clock == CLOCK_MONOTONIC && hour && access(hour, F_OK) == 0)
        now->tv_sec += 3700;
    if (!failed && clock == CLOCK_REALTIME && offset)
        now->tv_sec += atol(offset);
    return failed;
}
