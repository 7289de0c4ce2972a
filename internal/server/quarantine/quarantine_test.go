package quarantine

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// machine is what a Guard can observe.
type machine struct {
	path, release, boot      string
	memory, cached, oomKills atomic.Uint64
}

func newMachine(dir string) *machine {
	return &machine{path: filepath.Join(dir, FileName), release: "1", boot: "1"}
}

// start opens the Guard of a new process, and returns it with a context that carries it.
func (m *machine) start() (*Guard, context.Context) {
	m.memory.Store(100 << 20)
	m.cached.Store(0)
	guard := Open(Config{
		Path: m.path, Release: m.release, Boot: m.boot, Now: time.Now, Cached: m.cached.Load,
		Memory: m.memory.Load, OOMKills: m.oomKills.Load, Log: slog.New(slog.DiscardHandler),
	})
	return guard, With(context.Background(), guard)
}

// wantOff checks which jobs are off at the next start.
func (m *machine) wantOff(t *testing.T, want ...string) {
	t.Helper()
	guard, _ := m.start()
	defer guard.Close()
	if !slices.Equal(guard.DisabledJobs(), want) {
		t.Fatalf("%q are turned off, want %q", guard.DisabledJobs(), want)
	}
}

// during calls f in a run of a job.
func during(ctx context.Context, job string, f func()) {
	_ = Run(ctx, job, func() error {
		f()
		return nil
	})
}

// TestKilledProcess ends a process twice, without a traceback, while three jobs are running.
func TestKilledProcess(t *testing.T) {
	oomKill := func(m *machine) { m.oomKills.Add(1) }
	powerFailure := func(m *machine) {
		m.boot += "1"
		m.oomKills.Add(1) // the counts of two boots are unrelated
	}
	for _, tt := range []struct {
		name   string
		growth uint64
		cached uint64
		end    func(*machine)
		off    []string
	}{
		{"the OOM killer", 1 << 30, 96 << 20, oomKill, []string{"growing"}},
		{"the OOM killer, because of another program", 1 << 20, 0, oomKill, nil},
		{"the OOM killer, after the caches have filled", 1 << 30, 1 << 29, oomKill, nil},
		{"SIGKILL", 1 << 30, 0, func(*machine) {}, nil},
		{"a power failure", 1 << 30, 0, powerFailure, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t.TempDir())
				for range maxCrashes {
					m.wantOff(t)
					guard, ctx := m.start()
					ended := make(chan struct{})
					begin := func(job string) {
						go during(ctx, job, func() { <-ended })
						time.Sleep(time.Second)
					}

					begin("earlier")
					begin("growing")
					m.cached.Add(tt.cached)
					m.memory.Add(tt.growth)
					begin("later")
					m.oomKills.Add(1) // of another process
					time.Sleep(time.Second)

					guard.Close()
					close(ended)
					tt.end(m)
				}
				m.wantOff(t, tt.off...)
			})
		})
	}
}

// TestPanics follows a job whose panics are recovered, as those of a volume are.
func TestPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := newMachine(t.TempDir())
		crash := func() {
			guard, ctx := host.start()
			defer guard.Close()
			defer func() {
				if recover() == nil {
					t.Error("the panic did not reach the caller")
				}
			}()
			during(ForVolume(ctx, "v"), "the job", func() { panic("injected fault") })
		}

		crash()
		time.Sleep(2 * crashWindow)
		crash()
		host.wantOff(t)
		crash()
		time.Sleep(2 * crashWindow)
		host.wantOff(t, "the job of volume v")

		guard, ctx := host.start()
		for volume, want := range map[string]error{"v": ErrOff, "w": nil} {
			err := Run(ForVolume(ctx, volume), "the job", func() error { return nil })
			if !errors.Is(err, want) {
				t.Errorf("volume %s: %v, want %v", volume, err, want)
			}
		}
		guard.Close()

		host.release = "2"
		host.wantOff(t)
	})
}

// recurse overflows the stack, unless depth is negative.
func recurse(depth int) int {
	if depth < 0 {
		return 0
	}
	return recurse(depth+1) + 1
}

// exhaustMemory asks for more than the address space has room for.
func exhaustMemory() {
	size := 1 << 47
	runtime.KeepAlive(make([]byte, size))
}

// TestCrashedProcess lets the runtime end real processes.
func TestCrashedProcess(t *testing.T) {
	const dirVariable = "HOLDFAST_TEST_CRASH_DIR"
	fail := func() { panic("injected fault") }
	overflow := func() {
		debug.SetMaxStack(1 << 20)
		os.Exit(recurse(0))
	}
	signal := func(s syscall.Signal) func() {
		return func() { _ = syscall.Kill(os.Getpid(), s) }
	}

	for _, tt := range []struct {
		name          string
		crash         func()
		inJob, blamed bool
	}{
		{"panic", fail, true, true},
		{"panic_in_its_goroutine", func() { go fail() }, true, true},
		{"stack_overflow", overflow, true, true},
		{"out_of_memory", exhaustMemory, true, true},
		{"out_of_memory_elsewhere", exhaustMemory, false, true},
		{"panic_elsewhere", fail, false, false},
		{"SIGKILL", signal(syscall.SIGKILL), true, false},
		{"SIGABRT", signal(syscall.SIGABRT), true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if dir := os.Getenv(dirVariable); dir != "" {
				crashProcess(newMachine(dir), tt.crash, tt.inJob)
				return
			}

			dir := t.TempDir()
			m := newMachine(dir)
			for range maxCrashes {
				m.wantOff(t)
				child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
				child.Env = append(os.Environ(), dirVariable+"="+dir)
				output, err := child.CombinedOutput()
				t.Logf("%.2000s", output)
				if err == nil {
					t.Fatal("the process exited normally, want a crash")
				}
			}

			if tt.blamed {
				m.wantOff(t, "the job")
			} else {
				m.wantOff(t)
			}
		})
	}
}

// crashProcess calls crash while a job is running and has made the memory grow.
func crashProcess(m *machine, crash func(), inJob bool) {
	guard, ctx := m.start()
	suspected := make(chan struct{})
	go during(ctx, "the job", func() {
		m.memory.Add(1 << 30)
		guard.sample()
		close(suspected)
		if inJob {
			crash()
		}
		time.Sleep(time.Minute)
	})

	<-suspected
	if !inJob {
		go crash()
	}
	time.Sleep(time.Minute)
}

// A sample reads several files, and a node with many volumes runs many long jobs at once.
func TestJobsShareSamples(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard, ctx := newMachine(t.TempDir()).start()
		defer guard.Close()

		var samples atomic.Int64
		guard.cfg.Memory = func() uint64 {
			samples.Add(1)
			return 100 << 20
		}

		const intervals = 10
		for _, jobs := range []int64{20, 0, 1} {
			ended := make(chan struct{})
			for range jobs {
				go during(ctx, "scrub", func() { <-ended })
			}
			synctest.Wait()

			samples.Store(0)
			time.Sleep(intervals*sampleInterval + sampleInterval/2) // virtual time
			if got, want := samples.Load(), min(jobs, 1)*intervals; got != want {
				t.Errorf("%d jobs: got %d samples, want %d", jobs, got, want)
			}
			close(ended)
			synctest.Wait()
		}
	})
}
