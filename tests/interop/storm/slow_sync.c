/* Preloaded into a member, this delays each fsync and fdatasync, so that other jobs begin during a commit. */

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#define USUAL_MICROSECONDS_MAX 60000
/* One call in so many takes longer, which lets a job overtake another that it usually follows. */
#define CALLS_PER_SLOW_CALL 30
#define SLOW_CALL_FACTOR 5

__attribute__((constructor)) static void seed(void) { srandom(getpid()); }

static int call_late(int call, int descriptor) {
    int factor = random() % CALLS_PER_SLOW_CALL ? 1 : SLOW_CALL_FACTOR;
    usleep(random() % USUAL_MICROSECONDS_MAX * factor);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return call_late(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return call_late(SYS_fdatasync, descriptor); }
