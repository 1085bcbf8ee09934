/* A library for LD_PRELOAD. It holds each sync while the working directory has a file named "stalled". */
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    while (access("stalled", F_OK) == 0) {
        usleep(10000);
    }
    return (int)syscall(SYS_fdatasync, descriptor);
}
