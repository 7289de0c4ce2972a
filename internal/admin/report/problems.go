package report

import (
	"log/slog"
	"sync"
	"time"

	"holdfast/client/api"
)

// Problems records the settings that a node has accepted but cannot apply. Code that retries a
// setting records each outcome here, so that a failure appears in the status as well as the log.
// Problems is safe for concurrent use.
type Problems struct {
	log *slog.Logger

	mu         sync.Mutex
	unresolved map[string]problem // by setting
}

type problem struct {
	kind   api.FaultKind
	detail string
	since  time.Time
}

// NewProblems returns an empty Problems that logs when a problem appears and when it is resolved.
func NewProblems(log *slog.Logger) *Problems {
	return &Problems{log: log, unresolved: make(map[string]problem)}
}

// SetResult records the result of applying a setting: err explains why the setting is not in
// effect, and nil means success. kind is api.FaultNotInEffect or api.FaultShutOut. setting is a
// noun phrase, such as "export /data".
func (p *Problems) SetResult(kind api.FaultKind, setting string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	old, known := p.unresolved[setting]
	switch {
	case err == nil && known:
		delete(p.unresolved, setting)
		p.log.Info("problem with a setting is resolved", "setting", setting)
	case err != nil && known:
		p.unresolved[setting] = problem{kind: kind, detail: err.Error(), since: old.since}
	case err != nil:
		p.unresolved[setting] = problem{kind: kind, detail: err.Error(), since: time.Now()}
		p.log.Warn("a setting is not in effect; retrying", "setting", setting, "err", err)
	}
}

// Forget removes a setting that no longer applies.
func (p *Problems) Forget(setting string) { p.SetResult("" /* kind */, setting, nil /* err */) }

// Faults returns the problems as faults, attributed to the named node.
func (p *Problems) Faults(node string) []api.Fault {
	p.mu.Lock()
	defer p.mu.Unlock()

	var all []api.Fault
	for setting, open := range p.unresolved {
		// A duration of 0 would mean that it is unknown, which raises an alert at once.
		age := max(time.Since(open.since), time.Nanosecond)
		all = append(all, api.Fault{Kind: open.kind, Node: node, Setting: setting, Detail: open.detail, For: age})
	}
	return MergeFaults(nil, all) // This sorts them.
}
