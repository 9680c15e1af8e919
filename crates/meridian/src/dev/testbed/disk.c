// Preloaded into a node, this library delays its reads, writes and syncs of regular files.
// The size of the file $CHAOS_DISK_CONTROL is the delay in milliseconds. It is polled, so a change ends a wait.
// If $CHAOS_COLD_READ_US is set, the node has no page cache, and a read takes that many microseconds.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { READAHEAD_BYTES = 128 << 10, STREAMS = 64 };

static long cold_read_us;

// The node asks the page cache with a raw preadv2(RWF_NOWAIT), which only a filter can answer.
__attribute__((constructor)) static void hide_page_cache(void) {
    const char *latency = getenv("CHAOS_COLD_READ_US");
    if (!latency || (cold_read_us = atol(latency)) <= 0) return;
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, __builtin_offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_preadv2, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EAGAIN),
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof *steps, .filter = steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("cannot hide the page cache");
        _exit(1);
    }
}

// A thread that reads a file in sequence waits once for each readahead window, as under Linux.
// The reads may overlap: sled reads past the header of each record of its log.
static void await_cold_read(int fd, off64_t offset, size_t size) {
    static __thread struct stream { int fd; off64_t last, next, fetched; } streams[STREAMS];
    struct stream *stream = &streams[(unsigned)fd % STREAMS];
    int is_sequential = stream->fd == fd && stream->last < offset && offset <= stream->next;
    stream->fd = fd;
    stream->last = offset;
    stream->next = offset + size;
    if (is_sequential && stream->next <= stream->fetched) return;
    stream->fetched = stream->next + (is_sequential ? READAHEAD_BYTES : 0);
    usleep(cold_read_us);
}

static long delay_ms(void) {
    const char *path = getenv("CHAOS_DISK_CONTROL");
    struct stat control;
    return path && stat(path, &control) == 0 ? control.st_size : 0;
}

static int delayed(int fd) {
    if (!getenv("CHAOS_DISK_CONTROL")) return fd;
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
    if (cold_read_us > 0) await_cold_read(fd, offset, size);
    return syscall(SYS_pread64, delayed(fd), into, size, offset);
}

int fsync(int fd) { return syscall(SYS_fsync, delayed(fd)); }

int fdatasync(int fd) { return syscall(SYS_fdatasync, delayed(fd)); }
