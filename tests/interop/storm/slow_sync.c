/* Preloaded into a member, this delays its syncs, so that other jobs begin during a commit. */

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#define USUAL_MICROSECONDS_MAX 60000
/* One call in so many takes longer, which lets a job overtake another that it usually follows. */
#define CALLS_PER_SLOW_CALL 30
#define SLOW_CALL_FACTOR 5

/* The stores commit with fdatasync, and a switch of stores uses fsync.  If both are slow, the switch seldom
   overtakes a commit.  So in half of the processes only fdatasync is slow. */
static int is_fsync_slow;

__attribute__((constructor)) static void seed(void) {
    srandom(getpid());
    is_fsync_slow = random() % 2;
}

static int call_late(int call, int descriptor) {
    int factor = random() % CALLS_PER_SLOW_CALL ? 1 : SLOW_CALL_FACTOR;
    usleep(random() % USUAL_MICROSECONDS_MAX * factor);
    return syscall(call, descriptor);
}

int fsync(int descriptor) {
    return is_fsync_slow ? call_late(SYS_fsync, descriptor) : syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) { return call_late(SYS_fdatasync, descriptor); }
