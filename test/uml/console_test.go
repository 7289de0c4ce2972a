package uml

import (
	"strings"
	"testing"
)

func TestCause(t *testing.T) {
	const initKilled = "Kernel panic - not syncing: Attempted to kill init! exitcode=0x0000000b"
	trace := "CPU: 0 PID: 1 Comm: init Not tainted 6.1.176 #1 \r\nStack:\r\nCall Trace:\r\n" +
		strings.Repeat(" [<606944ba>] ? _printk+0x0/0x94\r\n", 60)

	for _, tt := range []struct {
		name, console, want string
		panicked            bool
	}{
		{
			name:     "the reason precedes the panic",
			console:  "VFS: Disk quotas\r\nptrace set fp regs failed, errno = 14\r\n" + initKilled + "\r\n" + trace,
			want:     "ptrace set fp regs failed, errno = 14; " + initKilled,
			panicked: true,
		},
		{
			name: "registers precede the panic",
			console: "BUG: failure at mem.c:12\n\nModules linked in: nfs\nPid: 1, comm: init\nRIP: 0033:0x60\n" +
				"Kernel panic - not syncing: Segfault with no mm\n" + trace,
			want:     "BUG: failure at mem.c:12; Kernel panic - not syncing: Segfault with no mm",
			panicked: true,
		},
		{
			name:     "init crashes",
			console:  "guest: ready\npanic: nil map\n\ngoroutine 1 [running]:\n" + initKilled + "\n" + trace,
			want:     "panic: nil map",
			panicked: true,
		},
		{
			name:    "a check of the host fails",
			console: "Core dump limits :\nptrace: Operation not permitted\ncheck_ptrace : expected SIGSTOP",
			want:    "ptrace: Operation not permitted; check_ptrace : expected SIGSTOP",
		},
		{
			name:    "init gives up",
			console: "guest: load module nfs.ko: exec format error\nreboot: System halted\n\n",
			want:    "guest: load module nfs.ko: exec format error",
		},
		{name: "no output", want: "the console is empty"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := Cause(tt.console); got != tt.want {
				t.Errorf("Cause: got %q, want %q", got, tt.want)
			}
			if got := Panicked(tt.console); got != tt.panicked {
				t.Errorf("Panicked: got %t, want %t", got, tt.panicked)
			}
		})
	}
}
