/* The client and the two trivial servers of fair-race.sh.
 *
 *   race fill DEVICE         writes all blocks
 *   race write|read DEVICE   prints the instructions of one request, and the number of requests
 *   race copy DEVICE         fails if the copy of a block counts as one instruction for each byte
 *   race nbd|ublk DISK       serves DISK as /dev/nbd0 or /dev/ublkb0, one request at a time
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <endian.h>
#include <err.h>
#include <fcntl.h>
#include <liburing.h>
#include <linux/nbd.h>
#include <linux/ublk_cmd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK_BYTES = 4096, BLOCKS = 8192, REQUESTS = 4000, REQUEST_BYTES_MAX = 128 << 10 };

/* The time that repld gets for its write-back, which belongs to the writes. */
enum { SETTLE_S = 7 };

#define MUST(condition) do { if (!(condition)) err(1, "%s", #condition); } while (0)

/* The data begins at the second block, so that an NBD header fits directly before it. */
static _Alignas(BLOCK_BYTES) char memory[BLOCK_BYTES + REQUEST_BYTES_MAX];
static char *const data = memory + BLOCK_BYTES;

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* The emulator's clock also advances while the CPU sleeps, so that time is subtracted. */
static long long instructions(void) {
    FILE *timers = fopen("/proc/timer_list", "r");
    char line[256];
    long long slept_ns = 0, ns;
    MUST(timers);
    while (fgets(line, sizeof line, timers))
        if (sscanf(line, " .idle_sleeptime : %lld", &ns) == 1 || sscanf(line, " .iowait_sleeptime: %lld", &ns) == 1)
            slept_ns += ns;
    fclose(timers);
    MUST(slept_ns > 0);
    return now_ns() - slept_ns;
}

static void transfer(int fd, int is_write, size_t bytes, off_t offset) {
    MUST(bytes <= REQUEST_BYTES_MAX);
    MUST((is_write ? pwrite(fd, data, bytes, offset) : pread(fd, data, bytes, offset)) == (ssize_t)bytes);
}

static void fill(int fd) {
    for (off_t at = 0; at < BLOCKS * BLOCK_BYTES; at += REQUEST_BYTES_MAX)
        transfer(fd, 1, REQUEST_BYTES_MAX, at);
}

/* No block is requested twice. A pause without requests shows the cost of the heartbeats. */
static void count(int fd, int is_write) {
    long long start = instructions();
    sleep(SETTLE_S);
    long long idle_end = instructions();
    for (long n = 0; n < REQUESTS; n++)
        transfer(fd, is_write, BLOCK_BYTES, n * 2731 % BLOCKS * BLOCK_BYTES);
    sleep(SETTLE_S);
    printf("%lld %d\n", (instructions() - idle_end - (idle_end - start)) / REQUESTS, REQUESTS);
}

/* The C library copies the block, and the kernel copies it into a pipe and back. */
static void check_copies(void) {
    void *(*volatile copy)(void *, const void *, size_t) = memcpy;
    int ends[2];
    MUST(pipe(ends) == 0);
    long long start = now_ns();
    for (int n = 0; n < REQUESTS; n++)
        copy(data + BLOCK_BYTES, data, BLOCK_BYTES);
    long long in_library = (now_ns() - start) / REQUESTS, through_pipe[2];
    for (int is_block = 0; is_block < 2; is_block++) {
        ssize_t bytes = is_block ? BLOCK_BYTES : 8;
        start = now_ns();
        for (int n = 0; n < REQUESTS; n++)
            MUST(write(ends[1], data, bytes) == bytes && read(ends[0], data, bytes) == bytes);
        through_pipe[is_block] = (now_ns() - start) / REQUESTS;
    }
    long long in_kernel = (through_pipe[1] - through_pipe[0]) / 2;
    printf("a copy takes %lld instructions in the C library, and %lld in the kernel\n", in_library, in_kernel);
    MUST(in_library < BLOCK_BYTES / 2 && in_kernel < BLOCK_BYTES / 2);
}

static void serve_nbd(int disk) {
    int device = open("/dev/nbd0", O_RDWR), ends[2];
    struct nbd_request *request = (struct nbd_request *)data - 1;
    struct nbd_reply *reply = (struct nbd_reply *)data - 1;
    MUST(device >= 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    MUST(ioctl(device, NBD_SET_SOCK, ends[0]) == 0 && ioctl(device, NBD_SET_BLKSIZE, BLOCK_BYTES) == 0);
    MUST(ioctl(device, NBD_SET_SIZE_BLOCKS, BLOCKS) == 0);
    if (fork() == 0)
        exit(ioctl(device, NBD_DO_IT));
    for (;;) {
        MUST(recv(ends[1], request, sizeof *request, MSG_WAITALL) == sizeof *request);
        struct nbd_reply answer = {.magic = htonl(NBD_REPLY_MAGIC)};
        size_t bytes = ntohl(request->len);
        int is_write = (ntohl(request->type) & 0xffff) == NBD_CMD_WRITE;
        memcpy(answer.handle, request->handle, sizeof answer.handle);
        MUST(bytes <= REQUEST_BYTES_MAX);
        MUST(!is_write || recv(ends[1], data, bytes, MSG_WAITALL) == (ssize_t)bytes);
        transfer(disk, is_write, bytes, be64toh(request->from));
        *reply = answer;
        MUST(send(ends[1], reply, sizeof *reply + (is_write ? 0 : bytes), 0) > 0);
    }
}

/* Submits one command of ublk. Older headers lack the opcodes that encode the command's size. */
static void submit(struct io_uring *ring, int fd, unsigned number, const void *command, size_t bytes) {
    struct io_uring_sqe *entry = io_uring_get_sqe(ring);
    MUST(entry);
    memset(entry, 0, 2 * sizeof *entry);
    entry->opcode = IORING_OP_URING_CMD;
    entry->fd = fd;
    entry->cmd_op = _IOC(_IOC_READ | _IOC_WRITE, 'u', number, bytes);
    memcpy(&entry->addr3, command, bytes);
}

static int complete(struct io_uring *ring) {
    struct io_uring_cqe *completion;
    MUST(io_uring_submit_and_wait(ring, 1) >= 0 && io_uring_wait_cqe(ring, &completion) == 0);
    int result = completion->res;
    io_uring_cqe_seen(ring, completion);
    return result;
}

static void control_ublk(unsigned number, void *argument, size_t bytes, pid_t server) {
    struct io_uring ring;
    struct ublksrv_ctrl_cmd command = {.queue_id = -1, .addr = (uintptr_t)argument, .len = bytes, .data = {server}};
    int fd = open("/dev/ublk-control", O_RDWR);
    MUST(fd >= 0 && io_uring_queue_init(2, &ring, IORING_SETUP_SQE128) == 0);
    submit(&ring, fd, number, &command, sizeof command);
    MUST((errno = -complete(&ring)) == 0);
}

static void serve_ublk(int disk) {
    struct ublksrv_ctrl_dev_info info = {.nr_hw_queues = 1, .queue_depth = 1, .max_io_buf_bytes = REQUEST_BYTES_MAX};
    struct ublk_params params = {
        .len = sizeof params,
        .types = UBLK_PARAM_TYPE_BASIC,
        .basic = {.logical_bs_shift = 12, .physical_bs_shift = 12, .io_min_shift = 12, .io_opt_shift = 12,
                  .max_sectors = REQUEST_BYTES_MAX / 512, .dev_sectors = BLOCKS * BLOCK_BYTES / 512},
    };
    struct ublksrv_io_cmd command = {.addr = (uintptr_t)data};
    struct io_uring ring;
    control_ublk(UBLK_CMD_ADD_DEV, &info, sizeof info, 0);
    control_ublk(UBLK_CMD_SET_PARAMS, &params, sizeof params, 0);
    /* The start returns only when the server waits for requests, so another process sends it. */
    if (fork() == 0) {
        control_ublk(UBLK_CMD_START_DEV, NULL, 0, getppid());
        exit(0);
    }
    int fd = open("/dev/ublkc0", O_RDWR);
    const struct ublksrv_io_desc *request = mmap(NULL, BLOCK_BYTES, PROT_READ, MAP_SHARED, fd, UBLKSRV_CMD_BUF_OFFSET);
    MUST(request != MAP_FAILED && io_uring_queue_init(2, &ring, IORING_SETUP_SQE128 | IORING_SETUP_COOP_TASKRUN) == 0);
    for (unsigned number = UBLK_IO_FETCH_REQ;; number = UBLK_IO_COMMIT_AND_FETCH_REQ) {
        submit(&ring, fd, number, &command, sizeof command);
        MUST((errno = -complete(&ring)) == 0);
        command.result = request->nr_sectors * 512;
        transfer(disk, ublksrv_get_op(request) == UBLK_IO_OP_WRITE, command.result, request->start_sector * 512);
    }
}

int main(int count_of_arguments, char **arguments) {
    if (count_of_arguments != 3)
        errx(2, "usage: race fill|write|read|copy|nbd|ublk DEVICE");
    const char *job = arguments[1];
    int fd = open(arguments[2], O_RDWR | O_DIRECT | O_DSYNC);
    MUST(fd >= 0);
    memset(data, *job, REQUEST_BYTES_MAX);
    if (strcmp(job, "fill") == 0)
        fill(fd);
    else if (strcmp(job, "copy") == 0)
        check_copies();
    else if (strcmp(job, "nbd") == 0)
        serve_nbd(fd);
    else if (strcmp(job, "ublk") == 0)
        serve_ublk(fd);
    else
        count(fd, strcmp(job, "write") == 0);
}
