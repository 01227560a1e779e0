// Delays every sync of a process that preloads this library. See slow_syncs.rs.
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd) {
    struct stat delay;
    if (stat(DIRECTORY "/sync-delay", &delay) == 0 && delay.st_size > 0) {
        usleep(delay.st_size * 1000);
        int count = open(DIRECTORY "/sync-count", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
        write(count, ".", 1);
        close(count);
    }
    return syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
