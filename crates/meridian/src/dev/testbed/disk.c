// Preloaded into a node, this library delays its reads, writes and syncs of regular files.
// The size of the file $CHAOS_DISK_CONTROL is the delay in milliseconds. It is polled, so a change ends a wait.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static long delay_ms(void) {
    const char *path = getenv("CHAOS_DISK_CONTROL");
    struct stat control;
    return path && stat(path, &control) == 0 ? control.st_size : 0;
}

static int delayed(int fd) {
    int error = errno;
    struct stat file;
    if (fd > STDERR_FILENO && fstat(fd, &file) == 0 && S_ISREG(file.st_mode)) {
        for (long waited = 0, left; (left = delay_ms() - waited) > 0; waited += 10) {
            usleep(1000 * (left < 10 ? left : 10));
        }
    }
    errno = error;
    return fd;
}

ssize_t write(int fd, const void *from, size_t size) { return syscall(SYS_write, delayed(fd), from, size); }

ssize_t pwrite64(int fd, const void *from, size_t size, off64_t offset) {
    return syscall(SYS_pwrite64, delayed(fd), from, size, offset);
}

ssize_t pread64(int fd, void *into, size_t size, off64_t offset) {
    return syscall(SYS_pread64, delayed(fd), into, size, offset);
}

int fsync(int fd) { return syscall(SYS_fsync, delayed(fd)); }

int fdatasync(int fd) { return syscall(SYS_fdatasync, delayed(fd)); }
