// This library lets user-mode Linux before 6.13 run on a processor with AMX.
//
// The guest's kernel restores a process's registers with ptrace(PTRACE_SETREGSET), from a buffer
// that ends after the registers of AVX-512. The host accepts only a whole XSAVE area, which is
// larger on such a processor. So the library pads the buffer with zeros. The host ignores what
// exceeds its own area, which makes the padding harmless on all other processors.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>

// <sys/ptrace.h> is not included, because it declares ptrace with a variable list of arguments.
#define PTRACE_SETREGSET 0x4205

static long (*next_ptrace)(int request, pid_t pid, void *addr, void *data);

// The function is looked up at the start, because the kernel calls it on very small stacks.
__attribute__((constructor)) static void find_next_ptrace(void) {
	next_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, pid_t pid, void *addr, void *data) {
	// The area has 11,008 bytes with AMX. One buffer suffices, because the kernel traces all of its
	// processes from one thread.
	static char area[32 << 10];

	struct iovec *given = data;
	int sets_xstate = request == PTRACE_SETREGSET && (long)addr == NT_X86_XSTATE;
	if (!sets_xstate || given->iov_len >= sizeof area) {
		return next_ptrace(request, pid, addr, data);
	}

	memcpy(area, given->iov_base, given->iov_len);
	struct iovec padded = {.iov_base = area, .iov_len = sizeof area};
	return next_ptrace(request, pid, addr, &padded);
}
