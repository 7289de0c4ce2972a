// This library makes ptrace behave as on another machine: with -DAMX, as on a processor with AMX,
// and otherwise as in a container that forbids ptrace.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <sys/types.h>
#include <sys/uio.h>

#ifdef AMX

#define PTRACE_SETREGSET 0x4205
#define AMX_AREA_BYTES 11008

static long (*next_ptrace)(int request, pid_t pid, void *addr, void *data);

__attribute__((constructor)) static void find_next_ptrace(void) {
	next_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

// See xstateregs_set in the kernel's arch/x86/kernel/fpu/regset.c.
long ptrace(int request, pid_t pid, void *addr, void *data) {
	int sets_xstate = request == PTRACE_SETREGSET && (long)addr == NT_X86_XSTATE;
	if (sets_xstate && ((struct iovec *)data)->iov_len < AMX_AREA_BYTES) {
		errno = EFAULT;
		return -1;
	}
	return next_ptrace(request, pid, addr, data);
}

#else

long ptrace(int request, pid_t pid, void *addr, void *data) {
	errno = EPERM;
	return -1;
}

#endif
