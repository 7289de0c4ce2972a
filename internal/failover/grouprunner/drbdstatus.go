package grouprunner

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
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
func (w *drbdWatcher) follow(answer *failover.Answer) {
	var names []string
	for i := range answer.Groups {
		names = append(names, answer.Groups[i].Spec.DRBDResources()...)
	}
	for i := range answer.Others {
		names = append(names, answer.Others[i].Spec.DRBDResources()...)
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
	for ctx.Err() == nil {
		w.mu.Lock()
		names := w.resources
		w.mu.Unlock()

		var all []api.DRBDStatus
		for _, name := range names {
			limited, cancel := context.WithTimeout(ctx, drbdStatusEvery)
			out, err := output(limited, agentEnv, "drbdsetup", "status", "--verbose", name)
			cancel()
			// A resource that is down has no output, and is reported as unconfigured.
			if err == nil || strings.Contains(err.Error(), "No such resource") {
				all = append(all, parseDRBDStatus(name, string(out)))
			}
		}

		w.mu.Lock()
		w.latest = all
		w.mu.Unlock()

		wait.Pause(ctx, drbdStatusEvery)
	}
}

// parseDRBDStatus parses the output of `drbdsetup status --verbose` of DRBD 8.4 or 9. If there are
// several volumes or peers, it reports those that are in the worst state.
func parseDRBDStatus(resource, text string) api.DRBDStatus {
	const (
		unconfigured = "Unconfigured"
		upToDate     = "UpToDate"
		established  = "Established"
	)

	status := api.DRBDStatus{Resource: resource, Role: unconfigured}
	for field := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(field, ":")
		switch key {
		case "role":
			// The first role is this machine's, and the later ones are the peers'.
			if status.Role == unconfigured {
				status.Role = value
			}
		case "disk":
			if status.Disk == "" || status.Disk == upToDate {
				status.Disk = value
			}
		case "connection", "replication":
			// "Connected" is skipped, because the replication state that follows it says more.
			connected := key == "connection" && value == "Connected"
			healthySoFar := status.Replication == "" || status.Replication == established
			if healthySoFar && !connected {
				status.Replication = value
			}
		case "done":
			percent, err := strconv.ParseFloat(value, 64)
			valid := err == nil && percent >= 0 && percent <= 100
			lowest := status.Percent == 0 || percent < status.Percent
			if valid && lowest {
				status.Percent = percent
			}
		}
	}
	return status
}
