/* The floor that NBD sets: a server that only mirrors, with no journal, checksum or encryption.
 *
 *   mirror DISK STANDBY-DISK PORT MIB
 *
 * It serves /dev/nbd0, one request at a time. A second process is the standby, behind that TCP port.
 * A write is answered when it is durable on both disks.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <endian.h>
#include <err.h>
#include <fcntl.h>
#include <linux/nbd.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#define MUST(condition) do { if (!(condition)) err(1, "%s", #condition); } while (0)

enum { BLOCK_BYTES = 4096, MIB = 1 << 20, REQUEST_BYTES_MAX = 128 << 10, NO_STANDBY = -1 };

/* The data begins at the second block, so that an NBD header fits directly before it. */
static _Alignas(BLOCK_BYTES) char memory[BLOCK_BYTES + REQUEST_BYTES_MAX];

static _Noreturn void serve(int client, const char *path, int standby) {
    char *data = memory + BLOCK_BYTES;
    struct nbd_request request;
    struct nbd_reply reply = {.magic = htonl(NBD_REPLY_MAGIC)};
    /* With O_DSYNC, a device without FUA would get two flushes for each write. */
    int disk = open(path, O_RDWR | O_DIRECT);
    MUST(disk >= 0);
    while (recv(client, &request, sizeof request, MSG_WAITALL) == sizeof request) {
        ssize_t bytes = ntohl(request.len), reply_bytes = sizeof reply;
        MUST(bytes <= REQUEST_BYTES_MAX);
        if ((ntohl(request.type) & 0xffff) == NBD_CMD_WRITE) {
            char *message = memcpy(data - sizeof request, &request, sizeof request);
            MUST(recv(client, data, bytes, MSG_WAITALL) == bytes);
            MUST(standby == NO_STANDBY || send(standby, message, sizeof request + bytes, 0) > 0);
            MUST(pwrite(disk, data, bytes, be64toh(request.from)) == bytes && fdatasync(disk) == 0);
            MUST(standby == NO_STANDBY || recv(standby, &reply, sizeof reply, MSG_WAITALL) == sizeof reply);
        } else {
            MUST(pread(disk, data, bytes, be64toh(request.from)) == bytes);
            reply_bytes += bytes;
        }
        memcpy(reply.handle, request.handle, sizeof reply.handle);
        MUST(send(client, memcpy(data - sizeof reply, &reply, sizeof reply), reply_bytes, 0) == reply_bytes);
    }
    exit(0);
}

static int tcp_socket(void) {
    int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    MUST(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) == 0);
    MUST(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0);
    return fd;
}

int main(int count, char **words) {
    if (count != 5)
        errx(2, "usage: mirror DISK STANDBY-DISK PORT MIB");
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(words[3])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = tcp_socket();
    MUST(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 1) == 0);
    if (fork() == 0)
        serve(accept(listener, NULL, NULL), words[2], NO_STANDBY);

    int device = open("/dev/nbd0", O_RDWR), ends[2];
    MUST(device >= 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    MUST(ioctl(device, NBD_SET_SOCK, ends[0]) == 0 && ioctl(device, NBD_SET_BLKSIZE, BLOCK_BYTES) == 0);
    MUST(ioctl(device, NBD_SET_SIZE_BLOCKS, atol(words[4]) * MIB / BLOCK_BYTES) == 0);
    if (fork() == 0) {
        close(ends[1]);
        exit(ioctl(device, NBD_DO_IT));
    }
    int standby = tcp_socket();
    MUST(connect(standby, (struct sockaddr *)&address, sizeof address) == 0);
    serve(ends[1], words[1], standby);
}
