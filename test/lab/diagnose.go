package lab

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/test/uml"
)

const (
	// failuresDir has a directory for each test that has failed or hung. The workflow uploads it.
	failuresDir = labsDir + "/holdfast-failures"
	// answerTimeout bounds each question to a guest or node that may hang.
	answerTimeout = 5 * time.Second
	// saveTime is how long before the test binary's timeout a lab saves its state.
	saveTime = 90 * time.Second
)

// ForTest returns a lab that is closed when the test ends. If the test fails or is about to time
// out, the lab first saves its state in a directory, and prints the directory's name.
func ForTest(t testing.TB) *Lab {
	t.Helper()
	if reason := Missing(); reason != "" {
		t.Fatal(reason)
	}

	lab, err := New()
	if err != nil {
		t.Fatal(err)
	}

	save := sync.OnceValue(func() string {
		dir := filepath.Join(failuresDir, strings.ReplaceAll(t.Name(), "/", "-")+time.Now().Format("-0102-150405"))
		err := lab.save(dir)
		return fmt.Sprint(errors.Join(errors.New("goroutines, logs and the guests' state are in "+dir), err))
	})
	t.Cleanup(func() {
		lab.reportViolations(t)
		if t.Failed() {
			lab.reportPanics(t)
			t.Log(save())
		}
		if err := lab.Close(); err != nil {
			t.Errorf("close the lab: %v", err)
		}
	})

	if t, ok := t.(*testing.T); ok {
		if deadline, ok := t.Deadline(); ok {
			// At the deadline, the process exits without running cleanups or printing logs.
			hang := time.AfterFunc(time.Until(deadline)-saveTime, func() {
				fmt.Printf("%s is about to time out: %s\n", t.Name(), save())
			})
			lab.onClose(func() error {
				hang.Stop()
				return nil
			})
		}
	}
	return lab
}

// reportPanics says why guests have died, which the test itself sees only as a lost connection.
func (l *Lab) reportPanics(t testing.TB) {
	paths, _ := filepath.Glob(filepath.Join(l.Dir, "*.console")) // the pattern is valid
	for _, path := range paths {
		console, err := os.ReadFile(path)
		if err == nil && uml.Panicked(string(console)) {
			name := strings.TrimSuffix(filepath.Base(path), ".console")
			t.Logf("guest %s has died: %s", name, uml.Cause(string(console)))
		}
	}
}

// hostState describes the processes and the network of the namespaces whose names start with $0,
// and asks Holdfast's processes in the lab $1 to log their goroutines.
const hostState = `cat /proc/loadavg /proc/pressure/*
for ns in $(ls ` + netnsDir + ` | grep "^$0"); do
	echo "== $ns"; ip -n $ns -s address; ip -n $ns neighbor; ss -N $ns -tanoip
	ip netns pids $ns | xargs -r ps -o pid,stat,time,wchan:24,pending,blocked,args
done
for signal in QUIT CONT; do pkill -$signal -f "^[^ ]*/(holdfast[a-z-]*|groupd) .*$1"; done`

// save writes what could explain a hang to dir. It ends the nodes, because only SIGQUIT gets the
// goroutines of a process that no longer responds.
func (l *Lab) save(dir string) error {
	var errs []error
	write := func(name, text string) {
		errs = append(errs, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	errs = append(errs, os.MkdirAll(dir, 0o755))

	var stacks strings.Builder
	errs = append(errs, pprof.Lookup("goroutine").WriteTo(&stacks, 2 /* as in a panic */))
	write("test.goroutines", stacks.String())

	l.mu.Lock()
	guests := l.started
	l.mu.Unlock()
	for _, guest := range guests {
		var state string
		ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
		if err := guest.Run(ctx, "network", nil, &state); err != nil {
			state = err.Error()
		}
		cancel()
		write(guest.Name+".sockets", state)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 3*answerTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", hostState, l.Net.prefix, l.Dir)
	cmd.WaitDelay = time.Second
	out, _ := cmd.CombinedOutput() // there may be no process to signal
	write("host.txt", string(out))

	// Guests that run nodes watch for this file in their shared directory, if there is one.
	_ = os.WriteFile(filepath.Join(l.Dir, "shared", "dump"), nil, 0o644)
	time.Sleep(3 * answerTimeout) // for the dumps; a process on a hung disk would never exit

	// The management console also works when a guest's network or its processes do not. The stacks
	// of blocked tasks (sysrq w) come last, because printing them can crash the kernel. sysrq 8
	// raises the console's log level for them.
	consoles, _ := filepath.Glob(filepath.Join(l.Dir, "*", "mconsole")) // the pattern is valid
	for _, socket := range consoles {
		guestName := filepath.Base(filepath.Dir(socket))
		state := askKernel(socket, "proc loadavg", "proc meminfo", "proc timer_list", "sysrq 8", "sysrq w")
		write(guestName+".kernel", state)
	}

	for _, pattern := range []string{"*.log", "*.console", "shared/*.log", "ganesha/log"} {
		files, _ := filepath.Glob(filepath.Join(l.Dir, pattern))
		for _, file := range files {
			errs = append(errs, run("cp", file, dir))
		}
	}
	return errors.Join(errs...)
}

// askKernel sends commands to the management console of a user-mode kernel, and returns the replies
// up to the first error. The protocol is in the kernel's arch/um/drivers/mconsole.h.
func askKernel(socket string, commands ...string) string {
	const (
		magic   = 0xcafebabe
		version = 2

		// A reply consists of an error flag, a flag for more replies, a length and the text.
		moreOffset = 4
		textOffset = 12
	)

	conn, err := net.DialUnix("unixgram", &net.UnixAddr{Name: socket + ".reply"}, &net.UnixAddr{Name: socket})
	if err != nil {
		return err.Error()
	}
	defer conn.Close()

	var out strings.Builder
	for _, command := range commands {
		fmt.Fprintf(&out, "\n== %s\n", command)
		request, _ := binary.Append(nil, binary.NativeEndian, []uint32{magic, version, uint32(len(command))})
		_ = conn.SetDeadline(time.Now().Add(answerTimeout)) // the socket is open
		_, err := conn.Write(append(request, command...))

		for more := true; more && err == nil; {
			reply := make([]byte, 1024)
			_, err = conn.Read(reply)
			more = binary.NativeEndian.Uint32(reply[moreOffset:]) != 0
			out.WriteString(unix.ByteSliceToString(reply[textOffset:]))
		}
		if err != nil {
			return out.String() + err.Error()
		}
	}
	return out.String()
}
