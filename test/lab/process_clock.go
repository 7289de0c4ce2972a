package lab

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"time"
)

// A time namespace gives a process different monotonic clocks, but the wall clock belongs to the
// machine (time_namespaces(7)) and must stay correct for other programs. However, a Go program
// reads the time by calling the vDSO's clock_gettime through a pointer in its runtime. To give a
// process a different wall clock, this file redirects that pointer to a function that adds an
// offset to the kernel's result. The process need not be stopped, because a thread that is already
// in the kernel's function returns normally. Every reader of the wall clock sees the change,
// including libraries. Writing through /proc gives the process a private copy of the program's
// page.

const (
	// clockPointer is the runtime's pointer (runtime/vdso_linux_amd64.go).
	clockPointer = "runtime.vdsoClockgettimeSym"
	// clockShimSymbol is the runtime function that the shim overwrites. A program without cgo never
	// calls it.
	clockShimSymbol = "runtime.cgoSigtramp.abi0"
)

// The data written to clockShimSymbol consists of two words followed by the code.
const (
	shimOriginal = 0 // the kernel's function
	shimOffset   = 8 // seconds added to the wall clock
	shimCode     = 16
)

// clockShim implements clock_gettime for amd64. edi is the clock ID and rsi points to the resulting
// struct timespec.
var clockShim = []byte{
	0x85, 0xff, // test edi, edi; CLOCK_REALTIME is 0
	0x75, 0x13, // jne other
	0x56,                               // push rsi; also aligns the stack
	0xff, 0x15, 0xe5, 0xff, 0xff, 0xff, // call [original]
	0x5e,                                     // pop rsi
	0x48, 0x8b, 0x0d, 0xe5, 0xff, 0xff, 0xff, // mov rcx, [offset]
	0x48, 0x01, 0x0e, // add [rsi], rcx
	0xc3,                               // ret
	0xff, 0x25, 0xd3, 0xff, 0xff, 0xff, // other: jmp [original]
}

// errNoClockYet means that the process's runtime has not located the vDSO yet, or that the process
// is about to call exec.
var errNoClockYet = errors.New("the process does not ask for the time (yet)")

// setProcessClock sets the wall clock of a Go process ahead of the machine's by the given duration,
// truncated to seconds. The program must be built with symbols and without cgo.
func setProcessClock(pid int, ahead time.Duration) error {
	pointer, shim, err := clockSymbols(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return err
	}

	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer mem.Close()

	current := make([]byte, 8)
	_, err = mem.ReadAt(current, pointer)
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.EIO) {
		return errNoClockYet // its memory is gone or not mapped yet
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", clockPointer, err)
	}

	offset := binary.LittleEndian.AppendUint64(nil, uint64(int64(ahead/time.Second)))
	code := binary.LittleEndian.AppendUint64(nil, uint64(shim+shimCode))
	switch binary.LittleEndian.Uint64(current) {
	case 0: // the runtime has not located the vDSO yet
		return errNoClockYet
	case uint64(shim + shimCode): // already patched
		_, err = mem.WriteAt(offset, shim+shimOffset)
	default:
		// The process is running, so the shim must be complete before the pointer leads to it.
		_, err = mem.WriteAt(slices.Concat(current, offset, clockShim), shim)
		if err == nil {
			_, err = mem.WriteAt(code, pointer)
		}
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errNoClockYet // it has called exec since the read, so nothing was written
	}
	if err != nil {
		return fmt.Errorf("change the process's memory: %w", err)
	}
	return nil
}

// clockSymbols returns the addresses of clockPointer and clockShimSymbol in a program that is not
// relocated.
func clockSymbols(program string) (pointer, shim int64, err error) {
	file, err := elf.Open(program)
	if err != nil {
		return 0, 0, err
	}
	defer file.Close()
	if file.Machine != elf.EM_X86_64 || file.Type != elf.ET_EXEC {
		return 0, 0, fmt.Errorf("%s is of type %v for %v; its clock cannot be set", program, file.Type, file.Machine)
	}

	symbols, err := file.Symbols()
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w", program, err)
	}
	for _, symbol := range symbols {
		switch {
		case symbol.Name == clockPointer:
			pointer = int64(symbol.Value)
		case symbol.Name == clockShimSymbol && symbol.Size >= shimCode+uint64(len(clockShim)):
			shim = int64(symbol.Value)
		}
	}

	if pointer == 0 || shim == 0 {
		return 0, 0, fmt.Errorf("%s lacks %s, or room at %s: another release of Go has other names for them",
			program, clockPointer, clockShimSymbol)
	}
	return pointer, shim, nil
}
