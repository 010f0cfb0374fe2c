/*
 * An LD_PRELOAD library that lets User-mode Linux 6.1 start on processors with AMX.
 *
 * That kernel keeps 2696 bytes of extended register state for each thread, up to AVX-512 and the
 * protection keys. A host with AMX has 11008 bytes, and its PTRACE_SETREGSET rejects a shorter
 * buffer (xstateregs_set in arch/x86/kernel/fpu/regset.c). The guest then treats its init as dead.
 * So this wrapper pads the state with zeroes. They fill the AMX tiles, which no process in the
 * guest has permission to use.
 *
 * At each system call the kernel also writes back the state that it has just read. The wrapper
 * leaves that write out, which saves a tenth of a guest's time.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <stdarg.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/uio.h>

static long (*real)(enum __ptrace_request, ...);
static _Alignas(64) char whole[1 << 16]; /* more than any processor has */
static size_t whole_bytes;
/* The state that was last read, and its thread. That is 0 once the state may have changed. */
static char last[sizeof whole];
static pid_t last_thread;

long ptrace(enum __ptrace_request request, ...)
{
    va_list arguments;
    va_start(arguments, request);
    pid_t thread = va_arg(arguments, pid_t);
    void *address = va_arg(arguments, void *), *data = va_arg(arguments, void *);
    va_end(arguments);
    if (!real)
        real = (long (*)(enum __ptrace_request, ...))dlsym(RTLD_NEXT, "ptrace");
    const struct iovec *known = data;
    int is_extended = (unsigned long)address == NT_X86_XSTATE, is_current = thread == last_thread;
    if (request != PTRACE_GETREGS && request != PTRACE_SETREGS && request != PTRACE_GETSIGINFO)
        last_thread = 0;
    if (request == PTRACE_GETREGSET && is_extended) {
        if (real(request, thread, address, data) < 0)
            return -1;
        memcpy(last, known->iov_base, known->iov_len);
        last_thread = thread;
        return 0;
    }
    if (request != PTRACE_SETREGSET || !is_extended)
        return real(request, thread, address, data);
    if (is_current && !memcmp(last, known->iov_base, known->iov_len))
        return 0;

    if (!whole_bytes) {
        struct iovec host = {whole, sizeof whole};
        if (real(PTRACE_GETREGSET, thread, address, &host) < 0)
            return -1;
        whole_bytes = host.iov_len;
    }
    if (known->iov_len >= whole_bytes)
        return real(request, thread, address, data);
    memcpy(whole, known->iov_base, known->iov_len);
    memset(whole + known->iov_len, 0, whole_bytes - known->iov_len);
    struct iovec all = {whole, whole_bytes};
    return real(request, thread, address, &all);
}
