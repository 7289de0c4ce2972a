package quarantine

import (
	"os"
	"regexp"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
)

// jobLabel is the key of the profiler label that names a goroutine's job.
const jobLabel = "job"

// These match parts of a traceback. TestCrashedProcess fails if a release of Go changes them.
var (
	// bySignal matches the dump that SIGQUIT or a watchdog's SIGABRT requests.
	bySignal = regexp.MustCompile(`^\s*SIG[A-Z]+: `)
	// goroutineHeader first matches the goroutine that crashed. Number 0 is the scheduler.
	goroutineHeader = regexp.MustCompile(`(?m)^goroutine [1-9].*`)
	labelInHeader   = regexp.MustCompile(`"` + jobLabel + `": ("(?:[^"\\]|\\.)*")`)
	// inAllocator matches a fatal error in a function that obtains memory.
	inAllocator = regexp.MustCompile(`(?m)^runtime\.throw\(.*\n.*\n` +
		`runtime\.(sys(Map|Used)|\(\*m(cache|heap)\)|\(\*pageAlloc\)|stack\w*alloc|persistentalloc)`)
)

// showLabels makes tracebacks include the labels of goroutines. The runtime notices the change.
var showLabels = sync.OnceValue(func() error {
	settings := os.Getenv("GODEBUG") + ",tracebacklabels=1"
	return os.Setenv("GODEBUG", strings.TrimPrefix(settings, ","))
})

// culprit returns the job that has ended the previous process, or "" if there is no evidence. last
// is the job, if any, during which that process's memory had grown steeply. The job of the
// goroutine that crashed, according to the process's traceback, takes precedence. last is blamed
// only if the process ran out of memory.
func (g *Guard) culprit(last suspect, traceback []byte) string {
	// A dump on a signal shows whichever goroutine happened to run.
	if bySignal.Match(traceback) {
		return ""
	}
	if job := crashedJob(traceback); job != "" {
		return job
	}

	// The OOM killer leaves no traceback, but counts its kills. The count restarts at each boot.
	killedForMemory := last.Boot == g.cfg.Boot && g.cfg.OOMKills() > last.OOMKills
	if killedForMemory || inAllocator.Match(traceback) {
		return last.Job
	}
	return ""
}

// crashedJob returns the job of the goroutine that crashed, or "".
func crashedJob(traceback []byte) string {
	label := labelInHeader.FindSubmatch(goroutineHeader.Find(traceback))
	if label == nil {
		return ""
	}

	job, err := strconv.Unquote(string(label[1]))
	if err != nil {
		return ""
	}
	return job
}

// Memory returns the bytes that the Go runtime holds. It does not stop other goroutines.
func Memory() uint64 {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	return samples[0].Value.Uint64() - samples[1].Value.Uint64()
}
