package grouprunner

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// drbdStatusEvery is how often DRBD's status is read. It also limits how long that may take.
const drbdStatusEvery = 3 * time.Second

// drbdWatcher reads the status of the groups' DRBD resources. The result is only displayed; no
// decision depends on it. The zero value is ready to use.
type drbdWatcher struct {
	mu        sync.Mutex
	resources []string
	latest    []api.DRBDStatus
}

// follow selects the DRBD resources of the groups in an answer.
func (w *drbdWatcher) follow(a *failover.Answer) {
	var names []string
	add := func(g *config.GroupSpec) { names = append(names, g.DRBDResources()...) }
	for i := range a.Groups {
		add(&a.Groups[i].Spec)
	}
	for i := range a.Others {
		add(&a.Others[i].Spec)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resources = names
}

func (w *drbdWatcher) reports() []api.DRBDStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.latest
}

// run reads the status until ctx is canceled.
func (w *drbdWatcher) run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Pause(ctx, drbdStatusEvery) {
		w.mu.Lock()
		names := w.resources
		w.mu.Unlock()
		var all []api.DRBDStatus
		for _, name := range names {
			limited, cancel := context.WithTimeout(ctx, drbdStatusEvery)
			out, err := output(limited, agentEnv, "drbdsetup", "status", "--verbose", name)
			cancel()
			if err == nil || strings.Contains(err.Error(), "No such resource") {
				all = append(all, parseDRBDStatus(name, string(out)))
			}
		}
		w.mu.Lock()
		w.latest = all
		w.mu.Unlock()
	}
}

// parseDRBDStatus parses the output of `drbdsetup status --verbose` of DRBD 8.4 or 9. If there are
// several volumes or peers, it reports those that are in the worst state.
func parseDRBDStatus(resource, status string) api.DRBDStatus {
	const unconfigured, upToDate, established = "Unconfigured", "UpToDate", "Established"
	r := api.DRBDStatus{Resource: resource, Role: unconfigured}
	for field := range strings.FieldsSeq(status) {
		key, value, _ := strings.Cut(field, ":")
		switch {
		case key == "role" && r.Role == unconfigured: // the later roles are the peers'
			r.Role = value
		case key == "disk" && (r.Disk == "" || r.Disk == upToDate):
			r.Disk = value
		case key == "connection" && value == "Connected":
		case slices.Contains([]string{"connection", "replication"}, key) && (r.Replication == "" || r.Replication == established):
			r.Replication = value
		case key == "done":
			if done, err := strconv.ParseFloat(value, 64); err == nil && done >= 0 && done <= 100 && (r.Percent == 0 || done < r.Percent) {
				r.Percent = done
			}
		}
	}
	return r
}
