/* Makes one sector of one file unreadable. The file $BAD_SECTOR has the device, the inode and the offset, with eight bytes each. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define SECTOR_BYTES 4096

static volatile struct {
    uint64_t device, inode, offset;
} *bad;

__attribute__((constructor)) static void map(void) {
    int fd = open(getenv("BAD_SECTOR"), O_RDONLY);
    bad = mmap(NULL, sizeof *bad, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

static int is_bad_file(int fd) {
    struct stat file;
    return bad && bad->inode && fstat(fd, &file) == 0 && file.st_dev == bad->device && file.st_ino == bad->inode;
}

/* As filemap_read in mm/filemap.c: a read ends before the sector, and only one that begins there fails. */
static ssize_t read_until_bad(long call, int fd, void *out, size_t bytes, uint64_t at) {
    if (at >= bad->offset && at < bad->offset + SECTOR_BYTES) {
        errno = EIO;
        return -1;
    }
    return syscall(call, fd, out, at < bad->offset && at + bytes > bad->offset ? bad->offset - at : bytes, at);
}

ssize_t pread64(int fd, void *out, size_t bytes, off64_t at) {
    return is_bad_file(fd) ? read_until_bad(SYS_pread64, fd, out, bytes, at) : syscall(SYS_pread64, fd, out, bytes, at);
}

ssize_t read(int fd, void *out, size_t bytes) {
    if (is_bad_file(fd))
        return read_until_bad(SYS_read, fd, out, bytes, lseek(fd, 0, SEEK_CUR));
    return syscall(SYS_read, fd, out, bytes);
}
