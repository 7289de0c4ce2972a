package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/test/lab"
)

const (
	// statusEvery is long, because the answers come out of the nodes' scarce CPU time.
	statusEvery   = 4 * time.Second
	statusTimeout = 10 * time.Second
)

// statusAnswer is the outcome of one request for the cluster's status.
type statusAnswer struct {
	Asked  time.Time  `json:"asked"`
	Error  string     `json:"error,omitempty"`
	Status api.Status `json:"status,omitzero"`
}

func (a statusAnswer) isOK() bool { return a.Status.Verdict.Severity == api.SeverityOK }

// codes returns the codes of the alerts, sorted and without duplicates.
func (a statusAnswer) codes() (codes []string) {
	for _, alert := range a.Status.Alerts {
		codes = append(codes, alert.Code)
	}
	slices.Sort(codes)
	return slices.Compact(codes)
}

// scarce returns the resources that limit any node, which status names even without an alert.
func (a statusAnswer) scarce() string {
	var resources []string
	for _, node := range a.Status.Nodes {
		if node.Resources != nil && node.Resources.Scarce != "" {
			resources = append(resources, string(node.Resources.Scarce))
		}
	}
	slices.Sort(resources)
	return strings.Join(slices.Compact(resources), ", ")
}

// resembles reports whether two answers have the same severity, kinds of alert and scarce
// resources. Their texts may differ in names and figures.
func (a statusAnswer) resembles(other statusAnswer) bool {
	sameSeverity := a.Status.Verdict.Severity == other.Status.Verdict.Severity
	return sameSeverity && slices.Equal(a.codes(), other.codes()) && a.scarce() == other.scarce()
}

func (a statusAnswer) String() string {
	if a.Error != "" {
		return "no answer"
	}

	text := a.Status.Verdict.String()
	if codes := a.codes(); len(codes) > 0 {
		text += " (`" + strings.Join(codes, "`, `") + "`)"
	}
	if scarce := a.scarce(); scarce != "" {
		text += " Scarce: " + scarce + "."
	}
	return text
}

// statusHistory lists answers, oldest first.
type statusHistory []statusAnswer

// describe returns a Markdown list of what status showed during a trouble that ended at the given
// time, and of how it went on.
func (h statusHistory) describe(ended time.Time) string {
	var during, later statusHistory
	for _, answer := range h {
		if answer.Asked.Before(ended) {
			during = append(during, answer)
		} else {
			later = append(later, answer)
		}
	}

	var text strings.Builder
	total := len(during)
	for len(during) > 0 {
		first := during[0]
		left := len(during)
		during = slices.DeleteFunc(during, first.resembles)
		fmt.Fprintf(&text, "- %d of %d times: %s\n", left-len(during), total, first)
	}
	return text.String() + "- afterward: " + later.outcome(ended)
}

// outcome says from when status stayed OK, or what it showed last.
func (h statusHistory) outcome(ended time.Time) string {
	if len(h) == 0 {
		return "not asked"
	}
	last := h[len(h)-1]
	if !last.isOK() {
		return fmt.Sprintf("not OK after %.0f s: %s", last.Asked.Sub(ended).Seconds(), last)
	}

	first := len(h) - 1
	for first > 0 && h[first-1].isOK() {
		first--
	}
	text := fmt.Sprintf("OK after %.0f s", h[first].Asked.Sub(ended).Seconds())
	if first > 0 {
		text += fmt.Sprintf(", and before that %s", h[first-1])
	}
	return text
}

// statusWatch asks for the cluster's status at intervals, until it is stopped.
type statusWatch struct {
	cancel   context.CancelFunc
	polling  sync.WaitGroup
	answered wait.Changes

	mu      sync.Mutex // guards history
	history statusHistory
}

func watchStatus(nodes []*lab.Node) *statusWatch {
	ctx, cancel := context.WithCancel(context.Background())
	watch := &statusWatch{cancel: cancel}
	watch.polling.Go(func() {
		for wait.Pause(ctx, statusEvery) {
			watch.ask(ctx, nodes)
		}
	})
	return watch
}

// ask records the answer of the first node that is running.
func (w *statusWatch) ask(ctx context.Context, nodes []*lab.Node) {
	limited, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	asked := time.Now()
	status, err := nodes[0].Status(limited)
	for i := 1; err != nil && i < len(nodes); i++ {
		status, err = nodes[i].Status(limited)
	}
	if ctx.Err() != nil {
		return
	}

	answer := statusAnswer{Asked: asked, Status: status}
	if err != nil {
		answer.Error = err.Error()
	}

	w.mu.Lock()
	w.history = append(w.history, answer)
	w.mu.Unlock()
	w.answered.Signal()
}

// await waits until the latest answer satisfies met, or returns the error of ctx.
func (w *statusWatch) await(ctx context.Context, met func(statusAnswer) bool) error {
	return w.answered.Until(ctx, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.history) > 0 && met(w.history[len(w.history)-1])
	})
}

// awaitOK waits for an answer that is OK and newer than since, but no longer than limit.
func (w *statusWatch) awaitOK(ctx context.Context, since time.Time, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	// The history shows the outcome.
	_ = w.await(ctx, func(answer statusAnswer) bool { return answer.Asked.After(since) && answer.isOK() })
}

// stop ends the watch, if it is still running, and returns the answers.
func (w *statusWatch) stop() statusHistory {
	w.cancel()
	w.polling.Wait()
	return w.history
}
