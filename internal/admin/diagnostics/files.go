// Package diagnostics collects the files of a bug report, and keeps secrets out of them.
//
// Each file is a request of its own, so that a node whose status hangs still yields its log and its
// goroutines. No file needs a majority. Profiles contain no data from the process's memory.
package diagnostics

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/notify"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// The files that callers treat specially.
const (
	StateFile = "state.json"
	CPUFile   = "cpu.pprof"
)

// MaxProfile limits the duration of a CPU profile.
const MaxProfile = time.Minute

// Source holds the parts of a node that a report describes.
type Source struct {
	Release   string
	Local     *config.Local
	Log       *Tail
	State     func() *cluster.State
	Secrets   config.SecretSource
	Status    func(ctx context.Context, local bool) api.Status
	Doctor    func(ctx context.Context) ([]api.Finding, error)
	Failovers func(ctx context.Context) ([]api.Failover, error)
	Metrics   func(w io.Writer) error
}

// text is a file that is redacted as a whole, and profile is one that holds only code addresses and
// names. Any other value becomes JSON.
type (
	text    []byte
	profile []byte
)

// files maps the name of each file to the function that collects it. profileTime is the duration of
// the CPU profile.
func (s *Source) files(ctx context.Context, profileTime time.Duration) map[string]func() (any, error) {
	return map[string]func() (any, error){
		StateFile:        func() (any, error) { return WithoutSecrets(s.State()), nil },
		"config.json":    func() (any, error) { return s.State().Spec(), nil },
		"events.json":    func() (any, error) { return WithoutSecrets(s.State()).Events, nil },
		"settings.json":  func() (any, error) { return s.Local, nil },
		"status.json":    func() (any, error) { return s.Status(ctx, false /* local */), nil },
		"doctor.json":    func() (any, error) { return s.Doctor(ctx) },
		"failovers.json": func() (any, error) { return s.Failovers(ctx) },
		"log.txt":        func() (any, error) { return text(s.Log.Bytes()), nil },
		"machine.txt":    func() (any, error) { return text(DescribeMachine(s.Release)), nil },
		"metrics.txt":    func() (any, error) { return capture[text](s.Metrics) },
		// The debug level is 1, because level 2 would stop the process for long enough to cause a
		// failover, and print arguments.
		"goroutines.txt": func() (any, error) {
			return capture[profile](func(w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 1) })
		},
		"heap.pprof": func() (any, error) { return capture[profile](pprof.WriteHeapProfile) },
		CPUFile: func() (any, error) {
			return capture[profile](func(w io.Writer) error { return profileCPU(ctx, w, profileTime) })
		},
	}
}

// Files lists the files that each node provides.
func Files() []string {
	// The collectors are not called, so an empty Source suffices.
	collectors := new(Source).files(context.Background(), 0 /* profileTime */)
	return slices.Sorted(maps.Keys(collectors))
}

// File returns one file, without secrets.
func (s *Source) File(ctx context.Context, request api.DiagnosticRequest) (api.Diagnostic, error) {
	collect := s.files(ctx, request.Profile)[request.File]
	if collect == nil {
		return api.Diagnostic{}, api.NotFound("file", request.File, Files())
	}
	value, err := collect()
	if err != nil {
		return api.Diagnostic{}, err
	}

	var content []byte
	switch value := value.(type) {
	case profile:
		content = value
	case text:
		content = []byte(NewLocalRedactor(s.State(), s.Secrets).Text(string(value)))
	default:
		content, err = NewLocalRedactor(s.State(), s.Secrets).JSON(value)
	}
	return api.Diagnostic{Content: content}, err
}

// NewLocalRedactor is like NewRedactor, but also hides the passwords and webhook URLs of the
// notification channels, which it reads from their files on this machine, and from stored
// unless that is nil.
func NewLocalRedactor(state *cluster.State, stored config.SecretSource) *Redactor {
	var secrets []string
	for i := range state.Channels {
		secrets = append(secrets, notify.Sender{Stored: stored}.Secrets(&state.Channels[i].Spec)...)
	}
	return NewRedactor(state, secrets...)
}

// capture returns the output of write.
func capture[T ~[]byte](write func(w io.Writer) error) (T, error) {
	var b bytes.Buffer
	err := write(&b)
	return b.Bytes(), err
}

func profileCPU(ctx context.Context, w io.Writer, duration time.Duration) error {
	if duration <= 0 || duration > MaxProfile {
		return api.Errorf(http.StatusBadRequest, "a CPU profile needs a duration of at most %v", MaxProfile)
	}

	// The runtime refuses this while another profile is being taken.
	if err := pprof.StartCPUProfile(w); err != nil {
		return api.Errorf(http.StatusConflict, "%v", err)
	}
	defer pprof.StopCPUProfile()

	wait.Pause(ctx, duration)
	return nil
}

// machineFiles describe the machine and the process. The kernel's command line, the mount options
// and the environment are left out, because they can hold passwords.
var machineFiles = []string{
	"/etc/os-release", "/proc/version", "/proc/uptime", "/proc/loadavg", "/proc/meminfo", "/proc/pressure/cpu",
	"/proc/pressure/io", "/proc/pressure/memory",
	"/proc/diskstats", "/proc/net/dev", "/proc/net/snmp", "/proc/net/sockstat", "/proc/self/status",
	"/proc/self/limits",
}

// DescribeMachine describes this program and its machine.
func DescribeMachine(release string) []byte {
	host, _ := os.Hostname() // an empty name is no reason to fail
	report := fmt.Appendf(nil, "holdfast %s, %s, %s/%s\nhost %s, %d processors, time %s\n",
		release, runtime.Version(), runtime.GOOS, runtime.GOARCH, host, runtime.NumCPU(),
		time.Now().Format(time.RFC3339Nano))

	for _, name := range machineFiles {
		content, err := os.ReadFile(name)
		if err != nil {
			content = fmt.Appendln(nil, err)
		}
		report = fmt.Appendf(report, "\n== %s\n%s", name, content)
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		report = fmt.Appendf(report, "\n== build\n%s", info)
	}
	return report
}
